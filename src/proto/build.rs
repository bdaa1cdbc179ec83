//! Generates Rust code from `proto/` with a pure-Rust protobuf compiler, so protoc is not required.

use heck::ToUpperCamelCase;
use prost::Message;
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = "../../proto";
const PROTOS: [&str; 6] = [
    "etcdserverpb/rpc.proto",
    "v3lockpb/v3lock.proto",
    "v3electionpb/v3election.proto",
    "grpc/health/v1/health.proto",
    "leasepb/lease.proto",
    "detcd/raft.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={ROOT}");
    let mut descriptors = protox::compile(PROTOS, [ROOT])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let path = out.join("descriptors.bin");
    fs::write(&path, descriptors.encode_to_vec())?;

    tonic_build::configure()
        .file_descriptor_set_path(&path)
        .skip_protoc_run()
        // The emitted paths would not exist, so cargo would rebuild every time.
        .emit_rerun_if_changed(false)
        .bytes(["."])
        .btree_map(["."])
        .compile_protos(&PROTOS, &[ROOT])?;
    use_own_channel(&out.join("sim"))?;

    // Only the generated code needs the comments, and every member decodes this file at startup.
    descriptors.file.iter_mut().for_each(|file| file.source_code_info = None);
    fs::write(&path, descriptors.encode_to_vec())?;

    // `field_count.rs` needs the nested and repeated fields of every message.
    let mut layouts = String::new();
    for file in &descriptors.file {
        let package = format!(".{}", file.package());
        let mut messages = Vec::from_iter(file.message_type.iter().map(|it| (package.clone(), it)));
        while let Some((scope, message)) = messages.pop() {
            // The entries of a map field are nested messages.
            let full_name = format!("{scope}.{}", message.name());
            messages.extend(message.nested_type.iter().map(|nested| (full_name.clone(), nested)));

            let name = layout_of(&full_name);
            layouts += &format!("#[allow(dead_code)] static {name}: Layout = Layout(&[");
            for field in &message.field {
                let is_repeated = field.label().as_str_name() == "LABEL_REPEATED";
                let content = match field.r#type().as_str_name() {
                    "TYPE_MESSAGE" => format!("Message(&{})", layout_of(field.type_name())),
                    _ if !is_repeated => continue,
                    "TYPE_STRING" | "TYPE_BYTES" => "Bytes".to_string(),
                    _ => "Numbers".to_string(),
                };
                let number = field.number();
                layouts += &format!("Field::new({number}, {is_repeated}, Content::{content}),");
            }
            layouts += "]);\n";
        }
    }
    layouts += "static REQUESTS: &[(&str, &Layout)] = &[\n";

    // Each peer RPC gets a match arm in `Method::at` in `transport/simulated.rs`, and each unary
    // client RPC gets a `unary::Unary` implementation.
    let mut arms = String::new();
    let mut implementations = String::new();
    for file in &descriptors.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let input = type_of(method.input_type());
                let output = type_of(method.output_type());
                let streams = method.client_streaming();
                layouts += &format!("({path:?}, &{}),\n", layout_of(method.input_type()));

                if service.name() == "Peer" {
                    let method = format!("Method::new::<{input}, {output}>({streams})");
                    arms += &format!("{path:?} => Some({method}),\n");
                } else if !streams && !method.server_streaming() {
                    implementations += &format!(
                        "impl Unary for {input} {{
                            type Response = {output};
                            const PATH: &'static str = {path:?};
                        }}\n"
                    );
                }
            }
        }
    }
    fs::write(out.join("layouts.rs"), layouts + "];")?;
    fs::write(out.join("unary.rs"), implementations)?;
    Ok(fs::write(out.join("methods.rs"), format!("match path {{\n{arms}_ => None }}"))?)
}

/// Rewrites the simulation build's generated clients to use `transport/simulated.rs`.
fn use_own_channel(dir: &Path) -> std::io::Result<()> {
    for file in fs::read_dir(dir)? {
        let path = file?.path();
        let text = fs::read_to_string(&path)?
            .replace("tonic::client::Grpc", "crate::transport::Grpc")
            .replace("tonic::transport::Channel", "crate::Channel")
            .replace("Self::new(conn)", "Self::new(conn.into())");
        fs::write(path, text)?;
    }
    Ok(())
}

/// The Rust type of a message such as `.etcdserverpb.HashKVRequest`.
fn type_of(message: &str) -> String {
    let (package, name) = message.rsplit_once('.').expect("every message has a package");
    let module = package.replace(".grpc.health.v1", ".health").replace('.', "::");
    format!("crate{module}::{}", name.to_upper_camel_case())
}

/// The name of the generated `Layout` for a message such as `.etcdserverpb.HashKVRequest`.
fn layout_of(message: &str) -> String {
    message.trim_start_matches('.').replace('.', "_").to_uppercase()
}
