//! A program that cannot go on prints one line and ends with an exit code.

use std::fmt;
use std::process::ExitCode;

/// Why a program stops, as one line. The exit code is 2 for a wrong command line or configuration,
/// and 1 for every other failure.
#[derive(Debug)]
pub struct Fail {
    code: u8,
    line: String,
    /// The gRPC code with which the masters have refused a call.
    pub refusal: Option<tonic::Code>,
}

impl Fail {
    /// A wrong command line or configuration.
    pub fn usage(line: impl fmt::Display) -> Fail {
        Fail { code: 2, line: one_line(&line.to_string()), refusal: None }
    }

    /// Any other failure.
    pub fn new(line: impl fmt::Display) -> Fail {
        Fail { code: 1, line: one_line(&line.to_string()), refusal: None }
    }

    /// A failure that concerns a path.
    pub fn at(path: &std::path::Path, why: impl fmt::Display) -> Fail {
        Fail::new(format!("{}: {why}", path.display()))
    }

    /// The threads and timers of tokio could not be started.
    pub fn runtime(error: std::io::Error) -> Fail {
        Fail::new(format!("cannot start the runtime: {error}"))
    }

    /// The same failure, followed by what the user can do about it.
    pub fn with_remedy(self, remedy: &str) -> Fail {
        Fail { line: format!("{}; {remedy}", self.line), ..self }
    }

    /// The exit code.
    pub fn code(&self) -> u8 {
        self.code
    }
}

impl From<tonic::Status> for Fail {
    fn from(status: tonic::Status) -> Fail {
        Fail { refusal: Some(status.code()), ..Fail::new(status.message()) }
    }
}

impl From<Fail> for tonic::Status {
    fn from(fail: Fail) -> tonic::Status {
        let own =
            if fail.code == 2 { tonic::Code::InvalidArgument } else { tonic::Code::Unavailable };
        tonic::Status::new(fail.refusal.unwrap_or(own), fail.line)
    }
}

fn one_line(text: &str) -> String {
    text.split(['\n', '\r'])
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(crate::out::plain)
        .collect::<Vec<_>>()
        .join(": ")
}

impl fmt::Display for Fail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line)
    }
}

impl std::error::Error for Fail {}

/// The exit code for a program's outcome. Prints a failure on standard error.
pub fn exit(program: &str, outcome: Result<(), Fail>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(fail) => {
            eprintln!("{program}: {fail}");
            ExitCode::from(fail.code)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_one_line() {
        assert_eq!(Fail::new("first\n  second\r\n\n").to_string(), "first: second");
        assert_eq!((Fail::new("").code(), Fail::usage("").code()), (1, 2));
    }
}
