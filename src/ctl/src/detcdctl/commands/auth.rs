//! `auth`, `user` and `role`: authentication and role-based access control.

use crate::detcdctl::args::{at_most, bytes, exactly, lossy};
use crate::detcdctl::commands::keys::{UNBOUNDED, share_prefix};
use crate::detcdctl::failure::cause::{BadArgument, Cause};
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::quoting::quote;
use crate::detcdctl::output::{Format, lines, print};
use crate::detcdctl::password::{ask_new_password, check_new_password, read_new_password};
use crate::help::{KEY, RANGE_END, examples, positionals};
use bytes::Bytes;
use clap::{Args, Subcommand};
use detcd_client::WireError;
use detcd_proto::authpb::permission::Type;
use detcd_proto::authpb::{Permission, UserAddOptions};
use detcd_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, ResponseHeader,
};
use detcd_proto::{Error, prefix_end};
use prost::Message;

const ROOT: &str = "root";
/// The formats that etcdctl lacks for `auth status`, `user get` and `user list`.
const UNSUPPORTED_FORMATS: [Format; 2] = [Format::Table, Format::Fields];

/// Enable or disable authentication.
#[derive(Subcommand)]
pub(crate) enum Auth {
    /// Enable authentication (requires a root user).
    Enable {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Disable authentication.
    Disable {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Show whether authentication is enabled.
    Status {
        #[arg(hide = true)]
        words: Vec<String>,
    },
}

/// Manage users and their roles.
#[derive(Subcommand)]
pub(crate) enum User {
    /// Add a user.
    #[command(help_template = positionals(&[
        ("<USER>[:PASSWORD]", "Username and password. Prompts for the password if omitted"),
    ]))]
    #[command(after_help = examples(&["detcdctl user add alice"]))]
    Add(AddUser),
    /// Delete a user.
    #[command(help_template = positionals(&[("<USER>", "Username")]))]
    Delete {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Show a user's roles.
    #[command(help_template = positionals(&[("<USER>", "Username")]))]
    Get {
        #[arg(hide = true)]
        words: Vec<String>,
        /// Also show each role's permissions.
        #[arg(long)]
        detail: bool,
    },
    /// List all users.
    List {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Change a user's password.
    #[command(help_template = positionals(&[("<USER>", "Username")]))]
    Passwd {
        #[arg(hide = true)]
        words: Vec<String>,
        /// Prompt for the password. With --interactive=false, read it from stdin.
        #[arg(long, default_value_t = true)]
        interactive: bool,
    },
    /// Grant a role to a user.
    #[command(help_template = positionals(&[("<USER>", "Username"), ("<ROLE>", "Role name")]))]
    GrantRole {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Revoke a role from a user.
    #[command(help_template = positionals(&[("<USER>", "Username"), ("<ROLE>", "Role name")]))]
    RevokeRole {
        #[arg(hide = true)]
        words: Vec<String>,
    },
}

#[derive(Args)]
pub(crate) struct AddUser {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Password for the new user.
    #[arg(long, value_name = "PASSWORD", default_value = "")]
    new_user_password: String,
    /// Create a user without a password, for certificate authentication.
    #[arg(long)]
    no_password: bool,
    /// Prompt for the password. With --interactive=false, read it from stdin.
    #[arg(long, default_value_t = true)]
    interactive: bool,
}

/// Manage roles and their permissions.
#[derive(Subcommand)]
pub(crate) enum Role {
    /// Add a role.
    #[command(help_template = positionals(&[("<ROLE>", "Role name")]))]
    Add {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Delete a role.
    #[command(help_template = positionals(&[("<ROLE>", "Role name")]))]
    Delete {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Show a role's permissions.
    #[command(help_template = positionals(&[("<ROLE>", "Role name")]))]
    Get {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// List all roles.
    List {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Grant a role access to a key or range.
    #[command(help_template = positionals(&[
        ("<ROLE>", "Role name"),
        ("<PERMISSION>", "Access to grant: read, write or readwrite"),
        KEY,
        RANGE_END,
    ]))]
    #[command(after_help = examples(&[
        "detcdctl role grant-permission app readwrite /config/ --prefix",
    ]))]
    GrantPermission {
        #[command(flatten)]
        keys: Keys,
        /// Grant a range even if KEY is a path and RANGE_END is unrelated to it.
        #[arg(long)]
        range: bool,
    },
    /// Revoke a role's access to a key or range.
    #[command(help_template = positionals(&[("<ROLE>", "Role name"), KEY, RANGE_END]))]
    RevokePermission(Keys),
}

#[derive(Args)]
pub(crate) struct Keys {
    #[arg(hide = true, value_parser = bytes())]
    words: Vec<Bytes>,
    /// Match all keys with the prefix KEY.
    #[arg(long)]
    prefix: bool,
    /// Match all keys greater than or equal to KEY.
    #[arg(long)]
    from_key: bool,
}

/// Prints a response that has only a header.
fn print_done<M: Message>(
    options: &Options,
    name: &str,
    response: &M,
    header: Option<ResponseHeader>,
    text: String,
) {
    options.output.print(name, response, || text + "\n", |fields| fields.header(header.as_ref()));
}

pub(crate) async fn authentication(args: Auth, options: &Options) -> Result<()> {
    match args {
        Auth::Enable { words } => {
            let [] = exactly(words, "auth enable command does not accept any arguments")?;
            enable(options).await?;
            println!("Authentication Enabled");
        }
        Auth::Disable { words } => {
            let [] = exactly(words, "auth disable command does not accept any arguments")?;
            options.call(AuthDisableRequest {}).await?;
            println!("Authentication Disabled");
        }
        Auth::Status { words } => {
            let [] = exactly(words, "auth status command does not accept any arguments")?;
            options.output.reject(&UNSUPPORTED_FORMATS)?;
            let mut client = options.connect().await?;
            let response = client.call(AuthStatusRequest {}).await?;

            let text = format!(
                "Authentication Status: {}\nAuthRevision: {}\n",
                response.enabled, response.auth_revision
            );
            options.output.print("AuthStatusResponse", &response, || text, |_| {});
        }
    }
    Ok(())
}

/// Enables authentication. Like etcdctl, grants the `root` role to the `root` user if necessary.
async fn enable(options: &Options) -> Result<()> {
    let mut client = options.connect().await?;
    match client.call(AuthEnableRequest {}).await {
        Ok(_) => return Ok(()),
        Err(error) if error.is(detcd_proto::Error::RootRoleNotExist) => {}
        Err(error) => return Err(error.into()),
    }

    // The error is ignored, because the role may exist already.
    drop(client.call(AuthRoleAddRequest { name: ROOT.into() }).await);
    client.call(AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() }).await?;
    client.call(AuthEnableRequest {}).await?;
    Ok(())
}

async fn new_password(user: &str, is_interactive: bool) -> Result<String> {
    if is_interactive { ask_new_password(user).await } else { read_new_password().await }
}

/// Runs `user add`. Unless `--no-password` is set, the password comes from its flag,
/// `NAME:PASSWORD` or stdin, in that order of precedence.
async fn add_user(args: AddUser, options: &Options) -> Result<()> {
    let word = only_name(args.words, "user", "add")?;
    let no_password = args.no_password;
    let given = args.new_user_password;
    let (name, password) = match word.split_once(':') {
        _ if no_password => (word, String::new()),
        _ if !given.is_empty() => (word, given),
        Some(("", _)) => return Err(Failure::usage("empty user name is not allowed")),
        Some((name, password)) => {
            check_new_password(password)?;
            (name.to_string(), password.to_string())
        }
        None => {
            let password = new_password(&word, args.interactive).await?;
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
    let response = options.call(request).await?;
    print_done(
        options,
        "AuthUserAddResponse",
        &response,
        response.header,
        format!("User {name} created"),
    );
    Ok(())
}

pub(crate) async fn user(args: User, options: &Options) -> Result<()> {
    let only_reads = matches!(args, User::Get { .. } | User::List { .. });
    options.output.reject(if only_reads { &UNSUPPORTED_FORMATS } else { &[Format::Table] })?;

    match args {
        User::Add(args) => add_user(args, options).await?,
        User::Delete { words } => {
            let name = only_name(words, "user", "delete")?;
            let request = AuthUserDeleteRequest { name: name.clone() };
            let response = options.call(request).await?;
            let text = format!("User {name} deleted");
            print_done(options, "AuthUserDeleteResponse", &response, response.header, text);
        }
        User::Get { words, detail } => {
            get_user(only_name(words, "user", "get")?, detail, options).await?
        }
        User::List { words } => {
            let [] = exactly(words, "user list command requires no arguments")?;
            let response = options.call(AuthUserListRequest {}).await?;
            options.output.print(
                "AuthUserListResponse",
                &response,
                || lines(&response.users),
                |_| {},
            );
        }
        User::Passwd { words, interactive } => {
            let name = only_name(words, "user", "passwd")?;
            let password = new_password(&name, interactive).await?;
            let request =
                AuthUserChangePasswordRequest { name, password, hashed_password: String::new() };
            let response = options.call(request).await?;
            let text = "Password updated".to_string();
            print_done(options, "AuthUserChangePasswordResponse", &response, response.header, text);
        }
        User::GrantRole { words } => {
            let usage_error = "user grant command requires user name and role name as its argument";
            let [user, role] = exactly(words, usage_error)?;
            let text = format!("Role {role} is granted to user {user}");
            let request = AuthUserGrantRoleRequest { user, role };
            let response = options.call(request).await?;
            print_done(options, "AuthUserGrantRoleResponse", &response, response.header, text);
        }
        User::RevokeRole { words } => {
            let usage_error = "user revoke-role requires user name and role name as its argument";
            let [name, role] = exactly(words, usage_error)?;
            let text = format!("Role {role} is revoked from user {name}");
            let request = AuthUserRevokeRoleRequest { name, role };
            let response = options.call(request).await?;
            print_done(options, "AuthUserRevokeRoleResponse", &response, response.header, text);
        }
    }
    Ok(())
}

/// Returns the single argument of the command `noun verb`, such as `user add`.
fn only_name(words: Vec<String>, noun: &str, verb: &str) -> Result<String> {
    let error = format!("{noun} {verb} command requires {noun} name as its argument");
    exactly(words, &error).map(|[name]| name)
}

/// Runs `user get`. `with_roles` (`--detail`) also prints the permissions of each role.
async fn get_user(name: String, with_roles: bool, options: &Options) -> Result<()> {
    let mut client = options.connect().await?;
    let response = client.call(AuthUserGetRequest { name: name.clone() }).await?;
    if !with_roles {
        let roles = response.roles.iter().map(|role| format!(" {role}")).collect::<String>();
        let text = format!("User: {name}\nRoles:{roles}\n");
        options.output.print("AuthUserGetResponse", &response, || text, |_| {});
        return Ok(());
    }

    print(format!("User: {name}\n").as_bytes());
    for role in response.roles {
        print!("\n");
        let response = client.call(AuthRoleGetRequest { role: role.clone() }).await?;
        print_role(options, &role, &response);
    }
    Ok(())
}

/// The range of a permission as (key, range end), from the arguments `KEY [END]` and the flags.
fn permission_range(args: &Keys, words: &[Bytes]) -> Result<(Bytes, Bytes)> {
    at_most(words, 2)?;
    if args.prefix && args.from_key {
        return Err(Failure::usage("--from-key and --prefix flags are mutually exclusive"));
    }

    // The server rejects an empty key, so substitute the lowest possible key.
    let key = words[0].clone();
    if key.is_empty() {
        let end = if args.prefix || args.from_key { UNBOUNDED } else { Bytes::new() };
        return Ok((UNBOUNDED, end));
    }

    let end = match words.get(1) {
        None if args.prefix => prefix_end(&key),
        None if args.from_key => UNBOUNDED,
        None => Bytes::new(),
        Some(_) if args.prefix => {
            return Err(Failure::usage("unexpected endkey argument with --prefix flag"));
        }
        Some(_) if args.from_key => {
            return Err(Failure::usage("unexpected endkey argument with --from-key flag"));
        }
        Some(end) => end.clone(),
    };
    Ok((key, end))
}

pub(crate) async fn role(args: Role, options: &Options) -> Result<()> {
    options.output.reject_table()?;
    match args {
        Role::Add { words } => {
            let name = only_name(words, "role", "add")?;
            let text = format!("Role {name} created");
            let response = options.call(AuthRoleAddRequest { name }).await?;
            print_done(options, "AuthRoleAddResponse", &response, response.header, text);
        }
        Role::Delete { words } => {
            let role = only_name(words, "role", "delete")?;
            let text = format!("Role {role} deleted");
            let response = options.call(AuthRoleDeleteRequest { role }).await?;
            print_done(options, "AuthRoleDeleteResponse", &response, response.header, text);
        }
        Role::Get { words } => {
            let role = only_name(words, "role", "get")?;
            let request = AuthRoleGetRequest { role: role.clone() };
            let response = options.call(request).await?;
            print_role(options, &role, &response);
        }
        Role::List { words } => {
            let [] = exactly(words, "role list command requires no arguments")?;
            let response = options.call(AuthRoleListRequest {}).await?;
            options.output.print(
                "AuthRoleListResponse",
                &response,
                || lines(&response.roles),
                |fields| {
                    fields.header(response.header.as_ref());
                    let roles = response.roles.iter().map(|role| format!("{role:?}"));
                    fields.line("Roles", roles.collect::<Vec<_>>().join(" "));
                },
            );
        }
        Role::GrantPermission { keys, range } => grant(keys, range, options).await?,
        Role::RevokePermission(args) => revoke(args, options).await?,
    }
    Ok(())
}

fn role_name(word: &[u8]) -> Result<String> {
    String::from_utf8(word.to_vec()).map_err(|_| Failure::usage("the role name is not valid UTF-8"))
}

/// Rejects a range whose `end` is probably the rest of an unquoted path, as in `/app/my key`. Such
/// a range usually covers most of the keys.
fn check_range_is_intended(key: &[u8], end: &Bytes) -> Result<()> {
    let is_usual_end = end.is_empty() || *end == UNBOUNDED || *end == prefix_end(key);
    if is_usual_end || !key.contains(&b'/') || end.contains(&b'/') || share_prefix(key, end) {
        return Ok(());
    }
    let text = format!(
        "this would grant all keys from {} to {}. Quote a key that contains spaces, or pass \
         --range to grant that range",
        quote(key),
        quote(end)
    );
    Err(Failure::usage(text).explained())
}

async fn grant(args: Keys, has_range_flag: bool, options: &Options) -> Result<()> {
    let words = &args.words;
    if words.len() < 3 {
        return Err(Failure::usage(
            "role grant command requires role name, permission type, and key [endkey] as its \
             argument",
        ));
    }

    let name = role_name(&words[0])?;
    let kind = lossy(&words[1]);
    let Some(perm_type) = Type::from_str_name(&kind.to_uppercase()) else {
        return Err(Failure::usage(format!("invalid permission type: {kind}")));
    };
    let (key, range_end) = permission_range(&args, &words[2..])?;
    if !has_range_flag {
        check_range_is_intended(&key, &range_end)?;
    }
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });

    let text = format!("Role {name} updated");
    let request = AuthRoleGrantPermissionRequest { name, perm };
    let response = options.call(request).await.map_err(explain_invalid_range)?;
    print_done(options, "AuthRoleGrantPermissionResponse", &response, response.header, text);
    Ok(())
}

/// Attributes a failed permission grant to its key range. etcd returns the same error for an
/// invalid range as for removing root's access, but a grant can only cause the former.
fn explain_invalid_range(failure: Failure) -> Failure {
    if matches!(failure.cause, Cause::Server(WireError::Api(Error::InvalidAuthManagement))) {
        failure.with_bad_argument(BadArgument::KeyRange)
    } else {
        failure
    }
}

async fn revoke(args: Keys, options: &Options) -> Result<()> {
    let words = &args.words;
    if words.len() < 2 {
        return Err(Failure::usage(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    }

    let role = role_name(&words[0])?;
    let shown = lossy(&words[1]);
    let (key, range_end) = permission_range(&args, &words[1..])?;
    let end = lossy(&range_end);
    let text = match &end[..] {
        "" => format!("Permission of key {shown} is revoked from role {role}"),
        "\0" => {
            format!("Permission of range [{shown}, <open ended> is revoked from role {role}")
        }
        end => format!("Permission of range [{shown}, {end}) is revoked from role {role}"),
    };

    let request = AuthRoleRevokePermissionRequest { role, key, range_end };
    let response = options.call(request).await?;
    print_done(options, "AuthRoleRevokePermissionResponse", &response, response.header, text);
    Ok(())
}

fn print_role(options: &Options, role: &str, response: &AuthRoleGetResponse) {
    options.output.print(
        "AuthRoleGetResponse",
        response,
        || role_text(role, response),
        |fields| {
            fields.header(response.header.as_ref());
            for perm in &response.perm {
                fields.line("PermType", format_args!(" {}", perm.perm_type().as_str_name()));
                fields.quoted("Key", &perm.key);
                fields.quoted("RangeEnd", &perm.range_end);
            }
        },
    );
}

/// Formats a role's readable and writable ranges in the `simple` format.
fn role_text(role: &str, response: &AuthRoleGetResponse) -> Vec<u8> {
    let mut text = format!("Role {role}\n").into_bytes();
    for (title, access) in [("KV Read:\n", Type::Read), ("KV Write:\n", Type::Write)] {
        text.extend(title.as_bytes());
        // The `root` role can access all keys without any explicit permission.
        if role == ROOT && response.perm.is_empty() {
            text.extend(b"\t[, <open ended>\n");
        }
        for permission in &response.perm {
            if permission.perm_type() == access || permission.perm_type() == Type::Readwrite {
                text.extend(permission_line(permission));
            }
        }
    }
    text
}

/// Formats a permission's key range on one line.
fn permission_line(Permission { key, range_end, .. }: &Permission) -> Vec<u8> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_removal_and_invalid_range_get_different_hints() {
        let failure = Failure::from(detcd_proto::to_status(Error::InvalidAuthManagement));
        let hint = failure.cause.fixed_hint().unwrap();
        assert!(hint.contains("auth disable") && !hint.contains("range"), "{hint}");

        let hint = explain_invalid_range(failure).cause.fixed_hint().unwrap();
        assert!(hint.contains("range") && !hint.contains("root"), "{hint}");
    }
}
