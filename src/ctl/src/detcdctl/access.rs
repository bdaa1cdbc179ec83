//! `auth`, `user` and `role`: who may read and write what.

use crate::args::{Args, command, group, switch, text};
use crate::failure::{Failure, Result};
use crate::keys::prefix_end;
use crate::options::Options;
use crate::output::Format;
use bytes::Bytes;
use clap::{ArgMatches, Command};
use detcd_client::Rpc;
use detcd_proto::authpb::permission::Type;
use detcd_proto::authpb::{Permission, UserAddOptions};
use detcd_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, ResponseHeader,
};
use prost::Message;
use std::io::BufRead;

const ROOT: &str = "root";
const MISSING: [Format; 2] = [Format::Table, Format::Fields];

pub fn auth_command() -> Command {
    group(
        "auth",
        "Authentication: whether clients must log in",
        vec![
            command("enable", "", "Turns authentication on; needs a user named root"),
            command("disable", "", "Turns authentication off"),
            command("status", "", "Prints whether authentication is on"),
        ],
    )
}

pub fn user_command() -> Command {
    group(
        "user",
        "Users, and the roles that they have",
        vec![
            command("add", "NAME[:PASSWORD]", "Adds a user; asks for a password that is missing")
                .arg(text("new-user-password", "", "The password"))
                .arg(switch("no-password", "The user has a certificate, and no password"))
                .arg(from_terminal()),
            command("delete", "NAME", "Deletes a user"),
            command("get", "NAME", "Prints the roles of a user")
                .arg(switch("detail", "Print the permissions of these roles too")),
            command("list", "", "Lists all users"),
            command("passwd", "NAME", "Changes the password of a user").arg(from_terminal()),
            command("grant-role", "USER ROLE", "Gives a role to a user"),
            command("revoke-role", "USER ROLE", "Takes a role from a user"),
        ],
    )
}

fn from_terminal() -> clap::Arg {
    let help = "Ask for the password; --interactive=false reads it from the input";
    switch("interactive", help).default_value("true")
}

pub fn role_command() -> Command {
    let range = |command: Command| {
        command
            .arg(switch("prefix", "All keys that begin with KEY"))
            .arg(switch("from-key", "All keys from KEY on"))
    };
    let grant = "ROLE read|write|readwrite KEY [END]";
    group(
        "role",
        "Roles, and what they permit",
        vec![
            command("add", "ROLE", "Adds a role"),
            command("delete", "ROLE", "Deletes a role"),
            command("get", "ROLE", "Prints the permissions of a role"),
            command("list", "", "Lists all roles"),
            range(command("grant-permission", grant, "Permits a role to use some keys")),
            range(command("revoke-permission", "ROLE KEY [END]", "Takes a permission back")),
        ],
    )
}

/// Connects, and sends one request. As for a write, an unavailable member is an error.
async fn call<R: Rpc>(options: &Options, request: R) -> Result<R::Response> {
    Ok(options.connect().await?.call_without_failover(request).await?)
}

/// Prints an answer that has only a header.
fn done<M: Message>(
    options: &Options,
    name: &str,
    answer: &M,
    header: Option<ResponseHeader>,
    text: String,
) {
    options.output.print(name, answer, || text + "\n", |fields| fields.header(header.as_ref()));
}

pub async fn authentication(matches: &ArgMatches, options: &Options) -> Result<()> {
    let (name, matches) = matches.subcommand().expect("it is required");
    Args(matches).no_words(&format!("auth {name} command does not accept any arguments"))?;
    if name == "status" {
        options.output.refuse(&MISSING)?;
    }
    let mut client = options.connect().await?;
    match name {
        "enable" => {
            let mut enabled = client.call_without_failover(AuthEnableRequest {}).await;
            if enabled
                .as_ref()
                .is_err_and(|e| e.to_string().ends_with("root user does not have root role"))
            {
                // It may exist already.
                drop(client.call_without_failover(AuthRoleAddRequest { name: ROOT.into() }).await);
                let (user, role) = (ROOT.to_string(), ROOT.to_string());
                client.call_without_failover(AuthUserGrantRoleRequest { user, role }).await?;
                enabled = client.call_without_failover(AuthEnableRequest {}).await;
            }
            enabled?;
            println!("Authentication Enabled");
        }
        "disable" => {
            client.call_without_failover(AuthDisableRequest {}).await?;
            println!("Authentication Disabled");
        }
        _ => {
            let answer = client.call_without_failover(AuthStatusRequest {}).await?;
            let (enabled, revision) = (answer.enabled, answer.auth_revision);
            let simple = || format!("Authentication Status: {enabled}\nAuthRevision: {revision}\n");
            options.output.print("AuthStatusResponse", &answer, simple, |_| {});
        }
    }
    Ok(())
}

/// Asks for a new password, twice on a terminal.
pub fn new_password(user: &str, from_terminal: bool) -> Result<String> {
    if !from_terminal {
        let mut line = String::new();
        std::io::stdin().lock().read_line(&mut line)?;
        return Ok(line.split_whitespace().next().unwrap_or_default().to_string());
    }
    let asked = |prompt: String| {
        let asked = rpassword::prompt_password(prompt);
        asked.map_err(|error| Failure::misuse(format!("failed to ask password: {error}")))
    };
    let password = asked(format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(Failure::misuse("empty password"));
    }
    if password != asked(format!("Type password of {user} again for confirmation: "))? {
        return Err(Failure::misuse("given passwords are different"));
    }
    Ok(password)
}

async fn add_user(args: Args<'_>, options: &Options) -> Result<()> {
    let word = args.only_word("user add command requires user name as its argument")?;
    let no_password = args.is("no-password");
    let given = args.text("new-user-password");
    let (name, password) = match word.split_once(':') {
        _ if no_password => (word, String::new()),
        _ if !given.is_empty() => (word, given.to_string()),
        Some(("", _)) => return Err(Failure::misuse("empty user name is not allowed")),
        Some((name, password)) => (name.to_string(), password.to_string()),
        None => {
            let password = new_password(&word, args.is("interactive"))?;
            (word, password)
        }
    };
    let user_options = Some(UserAddOptions { no_password });
    let request = AuthUserAddRequest {
        name: name.clone(),
        password,
        options: user_options,
        ..AuthUserAddRequest::default()
    };
    let answer = call(options, request).await?;
    done(options, "AuthUserAddResponse", &answer, answer.header, format!("User {name} created"));
    Ok(())
}

pub async fn user(matches: &ArgMatches, options: &Options) -> Result<()> {
    let (name, matches) = matches.subcommand().expect("it is required");
    let args = Args(matches);
    options.output.refuse(if matches!(name, "get" | "list") { &MISSING } else { &MISSING[..1] })?;
    let needs_name = format!("user {name} command requires user name as its argument");
    match name {
        "add" => add_user(args, options).await?,
        "delete" => {
            let name = args.only_word(&needs_name)?;
            let request = AuthUserDeleteRequest { name: name.clone() };
            let answer = call(options, request).await?;
            let text = format!("User {name} deleted");
            done(options, "AuthUserDeleteResponse", &answer, answer.header, text);
        }
        "get" => get_user(args.only_word(&needs_name)?, args.is("detail"), options).await?,
        "list" => {
            args.no_words("user list command requires no arguments")?;
            let answer = call(options, AuthUserListRequest {}).await?;
            let simple = || answer.users.iter().map(|user| format!("{user}\n")).collect::<String>();
            options.output.print("AuthUserListResponse", &answer, simple, |_| {});
        }
        "passwd" => {
            let name = args.only_word(&needs_name)?;
            let password = new_password(&name, args.is("interactive"))?;
            let request =
                AuthUserChangePasswordRequest { name, password, hashed_password: String::new() };
            let answer = call(options, request).await?;
            let text = "Password updated".to_string();
            done(options, "AuthUserChangePasswordResponse", &answer, answer.header, text);
        }
        "grant-role" => {
            let refusal = "user grant command requires user name and role name as its argument";
            let [user, role] = two_words(args, refusal)?;
            let text = format!("Role {role} is granted to user {user}");
            let request = AuthUserGrantRoleRequest { user, role };
            let answer = call(options, request).await?;
            done(options, "AuthUserGrantRoleResponse", &answer, answer.header, text);
        }
        _ => {
            let refusal = "user revoke-role requires user name and role name as its argument";
            let [name, role] = two_words(args, refusal)?;
            let text = format!("Role {role} is revoked from user {name}");
            let request = AuthUserRevokeRoleRequest { name, role };
            let answer = call(options, request).await?;
            done(options, "AuthUserRevokeRoleResponse", &answer, answer.header, text);
        }
    }
    Ok(())
}

fn two_words(args: Args, refusal: &str) -> Result<[String; 2]> {
    <[String; 2]>::try_from(args.words()).map_err(|_| Failure::misuse(refusal))
}

async fn get_user(name: String, with_roles: bool, options: &Options) -> Result<()> {
    let mut client = options.connect().await?;
    let answer = client.call_without_failover(AuthUserGetRequest { name: name.clone() }).await?;
    if !with_roles {
        let roles = || answer.roles.iter().map(|role| format!(" {role}")).collect::<String>();
        let simple = || format!("User: {name}\nRoles:{}\n", roles());
        options.output.print("AuthUserGetResponse", &answer, simple, |_| {});
        return Ok(());
    }
    println!("User: {name}");
    for role in answer.roles {
        println!();
        let answer =
            client.call_without_failover(AuthRoleGetRequest { role: role.clone() }).await?;
        print_role(options, &role, &answer);
    }
    Ok(())
}

/// The keys that the words name, as (key, end). The end of an empty key is open.
fn permitted(args: Args, words: &[Bytes]) -> Result<(Bytes, Bytes)> {
    let (prefix, from_key) = (args.is("prefix"), args.is("from-key"));
    let all = || Bytes::from_static(b"\0");
    if prefix && from_key {
        return Err(Failure::misuse("--from-key and --prefix flags are mutually exclusive"));
    }
    let key = words[0].clone();
    if key.is_empty() {
        return Ok((all(), if prefix || from_key { all() } else { Bytes::new() }));
    }
    let end = match (words.get(1), prefix, from_key) {
        (None, true, _) => prefix_end(&key),
        (None, _, true) => all(),
        (None, ..) => Bytes::new(),
        (Some(_), true, _) => {
            return Err(Failure::misuse("unexpected endkey argument with --prefix flag"));
        }
        (Some(_), _, true) => {
            return Err(Failure::misuse("unexpected endkey argument with --from-key flag"));
        }
        (Some(end), ..) => end.clone(),
    };
    Ok((key, end))
}

pub async fn role(matches: &ArgMatches, options: &Options) -> Result<()> {
    options.output.refuse_table()?;
    let (command, matches) = matches.subcommand().expect("it is required");
    let args = Args(matches);
    let needs_name = format!("role {command} command requires role name as its argument");
    match command {
        "add" => {
            let name = args.only_word(&needs_name)?;
            let text = format!("Role {name} created");
            let answer = call(options, AuthRoleAddRequest { name }).await?;
            done(options, "AuthRoleAddResponse", &answer, answer.header, text);
        }
        "delete" => {
            let role = args.only_word(&needs_name)?;
            let text = format!("Role {role} deleted");
            let answer = call(options, AuthRoleDeleteRequest { role }).await?;
            done(options, "AuthRoleDeleteResponse", &answer, answer.header, text);
        }
        "get" => {
            let role = args.only_word(&needs_name)?;
            let request = AuthRoleGetRequest { role: role.clone() };
            print_role(options, &role, &call(options, request).await?);
        }
        "list" => {
            args.no_words("role list command requires no arguments")?;
            let answer = call(options, AuthRoleListRequest {}).await?;
            let simple = || answer.roles.iter().map(|role| format!("{role}\n")).collect::<String>();
            options.output.print("AuthRoleListResponse", &answer, simple, |fields| {
                fields.header(answer.header.as_ref());
                let roles = answer.roles.iter().map(|role| format!("{role:?}"));
                fields.line("Roles", roles.collect::<Vec<_>>().join(" "));
            });
        }
        "grant-permission" => grant(args, options).await?,
        _ => revoke(args, options).await?,
    }
    Ok(())
}

async fn grant(args: Args<'_>, options: &Options) -> Result<()> {
    let words = args.bytes();
    if words.len() < 3 {
        return Err(Failure::misuse(
            "role grant command requires role name, permission type, and key [endkey] as its \
             argument",
        ));
    }
    let name = args.words().swap_remove(0);
    let kind = args.words().swap_remove(1);
    let Some(perm_type) = Type::from_str_name(&kind.to_uppercase()) else {
        return Err(Failure::misuse(format!("invalid permission type: {kind}")));
    };
    let (key, range_end) = permitted(args, &words[2..])?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    let text = format!("Role {name} updated");
    let request = AuthRoleGrantPermissionRequest { name, perm };
    let answer = call(options, request).await?;
    done(options, "AuthRoleGrantPermissionResponse", &answer, answer.header, text);
    Ok(())
}

async fn revoke(args: Args<'_>, options: &Options) -> Result<()> {
    let words = args.bytes();
    if words.len() < 2 {
        return Err(Failure::misuse(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    }
    let role = args.words().swap_remove(0);
    let shown = args.words().swap_remove(1);
    let (key, range_end) = permitted(args, &words[1..])?;
    let end = String::from_utf8_lossy(&range_end).into_owned();
    let text = match &end[..] {
        "" => format!("Permission of key {shown} is revoked from role {role}"),
        "\0" => {
            format!("Permission of range [{shown}, <open ended> is revoked from role {role}")
        }
        end => format!("Permission of range [{shown}, {end}) is revoked from role {role}"),
    };
    let request = AuthRoleRevokePermissionRequest { role, key, range_end };
    let answer = call(options, request).await?;
    done(options, "AuthRoleRevokePermissionResponse", &answer, answer.header, text);
    Ok(())
}

fn print_role(options: &Options, role: &str, answer: &AuthRoleGetResponse) {
    let simple = || {
        let mut text = format!("Role {role}\n").into_bytes();
        for (title, kind) in [("KV Read:\n", Type::Read), ("KV Write:\n", Type::Write)] {
            text.extend(title.as_bytes());
            if role == ROOT && answer.perm.is_empty() {
                text.extend(b"\t[, <open ended>\n");
            }
            let allows = |perm: &&Permission| {
                perm.perm_type() == kind || perm.perm_type() == Type::Readwrite
            };
            answer.perm.iter().filter(allows).for_each(|perm| text.extend(shown(perm)));
        }
        text
    };
    options.output.print("AuthRoleGetResponse", answer, simple, |fields| {
        fields.header(answer.header.as_ref());
        for perm in &answer.perm {
            fields.line("PermType", format_args!(" {}", perm.perm_type().as_str_name()));
            fields.quoted("Key", &perm.key);
            fields.quoted("RangeEnd", &perm.range_end);
        }
    });
}

/// The keys of a permission, on one line.
fn shown(Permission { key, range_end, .. }: &Permission) -> Vec<u8> {
    if range_end.is_empty() {
        return [b"\t", &key[..], b"\n"].concat();
    }
    let mut line = [b"\t[", &key[..], b", "].concat();
    if range_end == "\0" {
        line.extend(b"<open ended>");
    } else {
        line.extend([range_end, &b")"[..]].concat());
    }
    if prefix_end(key) == range_end {
        line.extend([b" (prefix ", &key[..], b")"].concat());
    }
    line.push(b'\n');
    line
}
