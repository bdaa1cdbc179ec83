//! Only the configured password authenticates a user, and guessing is slow.

use crate::security::client::{Client, PASSWORD, base64};
use crate::security::members::start;
use futures::future::join_all;
use serde_json::json;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

/// The hash of `allmine`, made by Go's bcrypt.
const HASH: &str = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";

/// Returns the candidate passwords that authenticate this user.
async fn accepted_passwords(client: &Client, name: &str) -> Vec<&'static str> {
    let tried = ["", PASSWORD, "allmine", HASH].map(async |password| {
        let signed = client.call("Authenticate", json!({"name": name, "password": password}));
        signed.await.ok().map(|_| password)
    });
    join_all(tried).await.into_iter().flatten().collect()
}

/// A password change that omits the password disables login, even with an empty password. After a
/// change that supplies only a hash, only the matching password works.
#[tokio::test]
async fn password_change_without_a_password_does_not_set_an_empty_one() {
    let cluster = start(1, &[]);
    let anonymous = Client::new(&cluster.endpoints()[0]);
    let root = anonymous.enable_auth().await;
    root.add_user("bob", "own").await;

    root.ok("UserChangePassword", json!({"name": "ann"})).await;
    root.ok("UserChangePassword", json!({"name": "bob", "hashedPassword": base64(HASH)})).await;
    let no_base64 = json!({"name": "bob", "hashedPassword": HASH});
    let rejection = root.call("UserChangePassword", no_base64).await.unwrap_err();
    assert!(rejection.contains("no password user"), "{rejection:?}");

    let found = join_all(["ann", "bob"].map(|name| accepted_passwords(&anonymous, name))).await;
    assert_eq!(found, [vec![], vec!["allmine"]]);
}

#[tokio::test]
async fn user_can_be_added_by_hash_and_unknown_permission_type_is_rejected() {
    let cluster = start(1, &[]);
    let anonymous = Client::new(&cluster.endpoints()[0]);
    let root = anonymous.enable_auth().await;

    root.ok("UserAdd", json!({"name": "bob", "hashedPassword": base64(HASH)})).await;
    assert_eq!(accepted_passwords(&anonymous, "bob").await, ["allmine"]);

    let unknown = json!({"name": "own", "perm": {"permType": 7, "key": base64("a")}});
    let rejection = root.call("RoleGrantPermission", unknown).await.unwrap_err();
    assert!(rejection.contains("unknown value of permission type"), "{rejection:?}");
}

/// A failed login takes at least a second, and its error does not tell whether the user exists. The
/// data directory has only the hash of a password, and the debug log has no password.
#[tokio::test]
async fn failed_logins_are_delayed_and_passwords_are_never_stored() {
    let cluster = start(1, &["--log-level=debug"]);
    let anonymous = Client::new(&cluster.endpoints()[0]);
    let root = anonymous.enable_auth().await;
    root.ok("UserAdd", json!({"name": "bob", "options": {"noPassword": true}})).await;

    let long_name = "unknown".repeat(1000);
    let guesses = ["ann", &long_name, "bob"].map(async |name| {
        let begin = Instant::now();
        let guess = anonymous.call("Authenticate", json!({"name": name, "password": "guess"}));
        let rejection = guess.await.expect_err("wrong password should be rejected");
        assert!(begin.elapsed() >= Duration::from_secs(1), "{name}");
        rejection
    });
    let rejections = join_all(guesses).await;
    assert_eq!(rejections[0], rejections[1], "error should not reveal whether a user exists");
    assert_ne!(
        rejections[0], rejections[2],
        "as in etcd, a passwordless user gets a distinct error"
    );

    let dir = &cluster.members[0].dir;
    // `$2a$04$` begins a bcrypt hash of cost 4, and shows that the search finds stored users.
    assert!(any_file_contains(dir, "$2a$04$") && !any_file_contains(dir, PASSWORD));
    assert!(!cluster.log(0).unwrap().contains(PASSWORD));
    assert!(!cluster.log(0).unwrap().contains(&long_name), "long names should be truncated");
}

/// bcrypt ignores what follows the first 72 bytes, so a longer password would be weaker than it
/// looks.
#[tokio::test]
async fn all_72_password_bytes_count_and_longer_passwords_are_rejected() {
    let cluster = start(1, &[]);
    let anonymous = Client::new(&cluster.endpoints()[0]);
    let root = anonymous.enable_auth().await;
    let bob = |end: &str| json!({"name": "bob", "password": "x".repeat(71) + end});

    let rejection = root.call("UserAdd", bob("ab")).await.unwrap_err();
    assert!(rejection.contains("exceeds 72 bytes"), "{rejection:?}");
    root.ok("UserAdd", bob("a")).await;
    assert_eq!(root.call("UserChangePassword", bob("ab")).await, Err(rejection));

    anonymous.ok("Authenticate", bob("a")).await;
    let rejection = anonymous.call("Authenticate", bob("b")).await.unwrap_err();
    assert!(rejection.contains("authentication failed"), "{rejection:?}");
}

/// Whether a file below this path has the text in its first megabyte.
fn any_file_contains(path: &Path, text: &str) -> bool {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().any(|entry| any_file_contains(&entry.path(), text));
    }

    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(1 << 20).read_to_end(&mut bytes));
    read.is_ok() && String::from_utf8_lossy(&bytes).contains(text)
}
