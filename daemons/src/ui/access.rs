//! Who may read the dashboard.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use mooseng_core::seam::rng;
use mooseng_process::fail::Fail;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use subtle::ConstantTimeEq;

/// Guesses are not rate limited, so the password must be too long to guess.
const PASSWORD_CHARS_MIN: usize = 12;
/// No more is read of a password file.
const FILE_BYTES_MAX: u64 = 1024;

/// What a request must present.
pub(super) enum Access {
    /// The secret with which each path begins. It keeps other users of this machine out.
    SecretPath(String),
    /// The password in this file, by HTTP Basic authentication with any user name. The file is read
    /// for each request, so that a new password takes effect immediately.
    Password(PathBuf),
}

impl Access {
    pub(super) fn random_secret() -> Access {
        Access::SecretPath(rng::random_uuid().to_string())
    }

    /// Validates the password file, or creates it with a random password if it is missing.
    pub(super) fn password_file(path: &Path) -> Result<Access, Fail> {
        if !path.exists() {
            create_password(path).map_err(|error| bad_password_file(path, error))?;
        }

        read_password(path)?;
        Ok(Access::Password(path.to_owned()))
    }

    /// The path under which the dashboard is served, without a final slash.
    pub(super) fn prefix(&self) -> String {
        match self {
            Access::SecretPath(secret) => format!("/{secret}"),
            Access::Password(_) => String::new(),
        }
    }
}

/// Passes only authenticated requests on.
pub(super) async fn guard(
    State(access): State<Arc<Access>>,
    request: Request,
    next: Next,
) -> Response {
    let refusal = match &*access {
        Access::SecretPath(secret) => refuse_without_secret(&request, secret),
        Access::Password(path) => refuse_without_password(request.headers(), path),
    };
    match refusal {
        Some(response) => response,
        None => next.run(request).await,
    }
}

/// Also refuses other host names, by which a foreign site could reach this server (DNS rebinding).
fn refuse_without_secret(request: &Request, secret: &str) -> Option<Response> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let host = host.unwrap_or_default();
    // A tunnel may use another port.
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    if !["127.0.0.1", "localhost", "[::1]"].contains(&name) {
        let why = "without --password-file, the dashboard is served only on localhost\n";
        return Some((StatusCode::MISDIRECTED_REQUEST, why).into_response());
    }

    let given = request.uri().path().split('/').nth(1).unwrap_or_default();
    let is_right = bool::from(given.as_bytes().ct_eq(secret.as_bytes()));
    let why = "use the full URL that `mooseng ui` printed\n";
    (!is_right).then(|| (StatusCode::FORBIDDEN, why).into_response())
}

fn refuse_without_password(headers: &HeaderMap, path: &Path) -> Option<Response> {
    let password = match read_password(path) {
        Ok(password) => password,
        Err(fail) => {
            tracing::warn!("the dashboard refused a request: {fail}");
            let why = "the dashboard's password file is not usable; see the log of `mooseng ui`\n";
            return Some((StatusCode::INTERNAL_SERVER_ERROR, why).into_response());
        }
    };

    let given = headers.get(header::AUTHORIZATION).and_then(|it| basic_password(it.as_bytes()));
    let is_right = given.is_some_and(|given| given.ct_eq(password.as_bytes()).into());
    let challenge = [(header::WWW_AUTHENTICATE, r#"Basic realm="MooseNG", charset="UTF-8""#)];
    let why = "log in with any user name and the dashboard's password\n";
    (!is_right).then(|| (StatusCode::UNAUTHORIZED, challenge, why).into_response())
}

/// The password in the value of an `Authorization` header (RFC 7617).
fn basic_password(header: &[u8]) -> Option<Vec<u8>> {
    let (scheme, encoded) = header.split_at_checked("Basic ".len())?;
    let decoded = BASE64_STANDARD.decode(encoded.trim_ascii()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    scheme.eq_ignore_ascii_case(b"Basic ").then(|| decoded[colon + 1..].to_vec())
}

/// The file appears with its content, so that a crash or a second service never finds it empty.
fn create_password(path: &Path) -> std::io::Result<()> {
    let absolute = std::path::absolute(path)?;
    let mut draft = tempfile::NamedTempFile::new_in(absolute.parent().unwrap_or(&absolute))?;
    writeln!(draft, "{}", rng::random_uuid())?;
    draft.as_file().sync_all()?;

    match draft.persist_noclobber(path) {
        Ok(_) => eprintln!("mooseng: generated a password in {}", path.display()),
        Err(lost) if lost.error.kind() == ErrorKind::AlreadyExists => {}
        Err(failed) => return Err(failed.error),
    }
    Ok(())
}

fn read_password(path: &Path) -> Result<String, Fail> {
    let unreadable = |error| bad_password_file(path, error);
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mode = file.metadata().map_err(unreadable)?.mode();
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(unreadable)?;
    if mode & 0o006 != 0 {
        return Err(bad_password_file(path, "all users can access it; run chmod 600 on it"));
    }

    let password = text.trim_start_matches('\u{feff}').trim();
    if password.chars().count() < PASSWORD_CHARS_MIN || password.contains('\n') {
        let why = format!(
            "it must contain one line of at least {PASSWORD_CHARS_MIN} characters; \
             to get a random password, remove the file and start `mooseng ui` again"
        );
        return Err(bad_password_file(path, why));
    }
    Ok(password.to_owned())
}

fn bad_password_file(path: &Path, why: impl std::fmt::Display) -> Fail {
    Fail::usage(format!("--password-file {}: {why}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_password_survives_basic_authentication(user in "[^:]*", password in ".*") {
            let header = format!("bASIC {}", BASE64_STANDARD.encode(format!("{user}:{password}")));
            prop_assert_eq!(basic_password(header.as_bytes()), Some(password.into_bytes()));
        }

        #[test]
        fn another_scheme_has_no_password(scheme in "[A-Z]{0,4} ", rest: Vec<u8>) {
            let header = scheme + &BASE64_STANDARD.encode([b":", &rest[..]].concat());
            prop_assert_eq!(basic_password(header.as_bytes()), None);
        }
    }
}
