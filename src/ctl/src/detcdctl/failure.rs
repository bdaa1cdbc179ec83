//! A failed command: a text for people and an exit code for scripts, both as in etcdctl.

use std::fmt::Display;
use tonic::{Code, Status};

/// The exit codes of etcdctl.
pub const ERROR: u8 = 1;
pub const BAD_CONNECTION: u8 = 2;
pub const BAD_INPUT: u8 = 3;
pub const BAD_FEATURE: u8 = 4;
pub const INTERRUPTED: u8 = 5;
pub const BAD_ARGUMENTS: u8 = 128;

#[derive(Clone, Debug)]
pub struct Failure {
    pub code: u8,
    pub text: String,
}

pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    pub fn new(code: u8, text: impl Into<String>) -> Failure {
        Failure { code, text: text.into() }
    }

    /// The command line has too few or too many words, or words that do not fit together.
    pub fn misuse(text: impl Into<String>) -> Failure {
        Failure::new(BAD_ARGUMENTS, text)
    }

    pub fn of(error: impl Display) -> Failure {
        Failure::new(ERROR, error.to_string())
    }

    pub fn timeout() -> Failure {
        Failure::new(ERROR, "context deadline exceeded")
    }

    /// Puts the text into a sentence, in which `{}` stands for it.
    pub fn within(self, sentence: &str) -> Failure {
        Failure { text: sentence.replace("{}", &self.text), ..self }
    }

    pub fn with_code(self, code: u8) -> Failure {
        Failure { code, ..self }
    }
}

impl From<Status> for Failure {
    /// The texts of etcd stand for themselves. Others are shown with their code, as in Go.
    fn from(status: Status) -> Failure {
        let text = status.message();
        if status.code() == Code::DeadlineExceeded {
            return Failure::timeout();
        }
        if text.starts_with("etcdserver: ") || text.starts_with("auth: ") {
            return Failure::new(ERROR, text);
        }
        Failure::new(ERROR, format!("rpc error: code = {:?} desc = {text}", status.code()))
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure::of(error)
    }
}
