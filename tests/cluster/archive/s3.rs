//! Failure modes specific to S3.

use crate::archive::mock_bucket::{self, Checksums, MockBucket};
use crate::archive::seaweed::Seaweed;
use crate::archive::testbed::{EXIT_CONFLICT, EXIT_FAILURE, EXIT_USAGE, Testbed, check_failure};
use anyhow::Result;
use harness::{Archiver, Run, detcdctl};
use std::net::TcpListener;
use std::time::{Duration, Instant};

/// An archiver with the wrong bucket, the wrong secret or read-only access exits with the S3 error,
/// without affecting the archiver that is already running.
#[test]
#[ignore = "needs SeaweedFS"]
fn bad_bucket_or_credentials_do_not_displace_the_running_archiver() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let _store = Seaweed::start(&mut testbed)?;
    let archiver = testbed.start_archiver(&[])?;

    Archiver::spawn(testbed.ctl(""), "s3://mistyped/prod", &[])?
        .expect_exit(EXIT_FAILURE, "NoSuchBucket")?;
    for (variable, value, error) in [
        ("AWS_SECRET_ACCESS_KEY", "wrong", "SignatureDoesNotMatch"),
        ("AWS_ACCESS_KEY_ID", "reader", "AccessDenied"),
    ] {
        let mut command = testbed.ctl("");
        command.env(variable, value);
        Archiver::spawn(command, &testbed.target, &[])?.expect_exit(EXIT_FAILURE, error)?;
    }

    // Restoring does not require write permission.
    let state = testbed.put_archived(&archiver, "key")?;
    testbed.variables.push(("AWS_ACCESS_KEY_ID", "reader".to_string()));
    testbed.check_restore(&state)?;
    Ok(())
}

#[test]
#[ignore = "needs SeaweedFS"]
fn a_second_archiver_of_a_bucket_takes_over_without_a_gap() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let _store = Seaweed::start(&mut testbed)?;
    let first = testbed.start_archiver(&[])?;
    let before = testbed.put_archived(&first, "before")?;

    let second = testbed.start_archiver(&[])?;
    let after = testbed.put_archived(&second, "after")?;
    first.expect_exit(EXIT_CONFLICT, "another archiver")?;

    assert_eq!(second.metric("generation")?, 1.0);
    testbed.check_restore(&before)?;
    testbed.check_restore(&after)?;
    Ok(())
}

#[test]
fn missing_credentials_get_an_error_that_names_their_sources() -> Result<()> {
    let closed = "http://127.0.0.1:1";
    let mut command = detcdctl(closed);
    command.env_clear().env("AWS_ENDPOINT_URL", closed).env("AWS_METADATA_ENDPOINT", closed);

    let output = command.args(["archive", "list", "s3://backups/prod"]).run();
    for text in ["no credentials", "AWS_ACCESS_KEY_ID", "AWS_ROLE_ARN", "metadata service"] {
        check_failure(&output, EXIT_FAILURE, text)?;
    }
    Ok(())
}

#[test]
fn unknown_ca_is_named() {
    // Any TLS server with a self-signed certificate will do, because the handshake fails.
    let mut cluster = harness::Cluster::prepare(&crate::binary(), 1, &["--auto-tls"]).unwrap();
    let url = cluster.members[0].client_url.replace("http:", "https:");
    cluster.members[0].client_url.clone_from(&url);
    cluster.spawn(0).unwrap();

    let mut command = detcdctl(&url);
    command.env("AWS_ENDPOINT", &url).env("AWS_SKIP_SIGNATURE", "true");
    command.env_remove("AWS_CA_BUNDLE").args(["archive", "list", "s3://bucket/prefix"]);
    let wait = harness::Wait::up_to(std::time::Duration::from_secs(40));
    harness::eventually(wait, "the advice", || command.run().stderr.contains("set AWS_CA_BUNDLE"));
}

#[test]
fn malformed_settings_are_named() {
    let cases = [
        ("AWS_ENDPOINT", "127.0.0.1:1", "must begin with https://"),
        ("AWS_ACCESS_KEY_ID", "key\n", "AWS_ACCESS_KEY_ID contains a line break"),
        ("AWS_SECRET_ACCESS_KEY", "secret\n", "AWS_SECRET_ACCESS_KEY contains a line break"),
    ];

    for (name, value, words) in cases {
        let mut command = harness::detcdctl("127.0.0.1:1");
        command.env("AWS_ENDPOINT", "http://127.0.0.1:1").env(name, value);
        let output = command.args(["archive", "list", "s3://bucket/prefix"]).output().unwrap();

        let error = String::from_utf8(output.stderr).unwrap();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn checksums_are_sent_only_to_a_bucket_that_requires_them() -> Result<()> {
    for checksums in [Checksums::Rejected, Checksums::Required] {
        let bucket = MockBucket::start(checksums)?;
        let mut testbed = Testbed::start(1)?;
        testbed.target = mock_bucket::TARGET.to_string();
        testbed.variables = bucket.variables();

        let archiver = testbed.spawn_archiver(&["--verify-every=0"])?;
        let state = testbed.put_archived(&archiver, "key")?;
        testbed.check_restore(&state)?;
    }
    Ok(())
}

#[test]
fn foreign_key_that_breaks_the_listing_is_named() -> Result<()> {
    let bucket = MockBucket::start(Checksums::Rejected)?;
    bucket.insert("prod/notes\t1");

    let mut command = detcdctl("127.0.0.1:1");
    command.envs(bucket.variables()).args(["archive", "list", mock_bucket::TARGET]);
    check_failure(&command.run(), EXIT_FAILURE, r#"the key "prod/notes\t1""#)
}

#[test]
fn aws_timeout_limits_each_request() -> Result<()> {
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let mut command = detcdctl("127.0.0.1:1");
    command.envs(mock_bucket::variables(&format!("http://{}", silent.local_addr()?)));
    command.args(["archive", "list", mock_bucket::TARGET]);

    // Without the variable, the first attempt alone would take this long.
    let started_at = Instant::now();
    check_failure(&command.env("AWS_TIMEOUT", "100ms").run(), EXIT_FAILURE, "AWS_TIMEOUT")?;
    assert!(started_at.elapsed() < Duration::from_secs(20));

    check_failure(&command.env("AWS_TIMEOUT", "soon").run(), EXIT_USAGE, "AWS_TIMEOUT: expected")
}
