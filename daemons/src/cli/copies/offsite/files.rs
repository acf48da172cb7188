//! The files that the units of a scheduled backup read.

use super::Job;
use crate::setup::{dirs, systemd};
use mooseng_core::trust::sealing::Key;
use mooseng_process::fail::Fail;
use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

const CONFIG_DIR: &str = "/etc/mooseng/send";
/// The sender rewrites its credential when the masters change, and its unit cannot write to /etc.
const STATE_DIR: &str = "/var/lib/mooseng-send";
const NAME_BYTES_MAX: usize = 48;
/// These name a file with certificates, which the units' user may not be able to read where it is.
const CERTIFICATE_VARIABLES: [&str; 2] = ["AWS_CA_BUNDLE", "SSL_CERT_FILE"];

/// The files of the backup with one name.
pub struct Files<'a> {
    name: &'a str,
}

impl Files<'_> {
    /// Fails unless the name can be that of files, of a unit's instance and of an export.
    pub fn of(name: &str) -> Result<Files<'_>, Fail> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if name.len() > NAME_BYTES_MAX
            || !name.chars().all(is_plain)
            || !name.starts_with(|c: char| c.is_ascii_alphanumeric())
        {
            return Err(Fail::usage(format!(
                "`{name}` is not a valid backup job name: use up to {NAME_BYTES_MAX} letters, \
                 digits, dots, hyphens and underscores, such as home"
            )));
        }
        Ok(Files { name })
    }

    fn config(&self, extension: &str) -> PathBuf {
        Path::new(CONFIG_DIR).join(format!("{}.{extension}", self.name))
    }

    pub fn settings(&self) -> PathBuf {
        self.config("env")
    }

    pub fn key(&self) -> PathBuf {
        self.config("key")
    }

    /// The file itself, to which the name in /etc links.
    pub fn credential(&self) -> PathBuf {
        Path::new(STATE_DIR).join(format!("{}.credential", self.name))
    }

    fn timer_settings(&self, job: Job) -> PathBuf {
        format!("/etc/systemd/system/{}.d/schedule.conf", job.unit(self.name, "timer")).into()
    }

    /// Writes a file that root may change and the units' user may read.
    fn install(&self, path: &Path, text: &str) -> Result<(), Fail> {
        let group = Some(systemd::user()?.gid);
        let share = |path: &Path, mode| {
            lchown(path, Some(0), group)?;
            std::fs::set_permissions(path, Permissions::from_mode(mode))
        };
        let dir = Path::new(CONFIG_DIR);
        std::fs::create_dir_all(dir)
            .and_then(|()| share(dir, 0o750))
            .map_err(|it| Fail::at(dir, it))?;
        dirs::replace(path, text, 0o600)?;
        share(path, 0o640).map_err(|error| Fail::at(path, error))
    }

    /// Fails if the backup has another key so far, because that file may be its last copy.
    pub fn install_key(&self, key: &Key) -> Result<(), Fail> {
        let path = self.key();
        if path.exists() && crate::cli::key::read(&path).is_ok_and(|old| old.text() != key.text()) {
            let why = "the file contains a different encryption key: move it to a safe place, or \
                choose a different job name";
            return Err(Fail::at(&path, why));
        }
        self.install(&path, &key.text())
    }

    /// Writes these variables, and for a bucket those of this process that lead to it.
    pub fn write_settings(&self, own: &[(&str, String)], is_bucket: bool) -> Result<(), Fail> {
        let mut variables =
            Vec::from_iter(own.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        for (name, value) in std::env::vars_os().filter(|_| is_bucket) {
            let (Ok(name), Ok(mut value)) = (name.into_string(), value.into_string()) else {
                continue;
            };
            if CERTIFICATE_VARIABLES.contains(&name.as_str()) && !value.is_empty() {
                let text =
                    std::fs::read_to_string(&value).map_err(|it| Fail::at(value.as_ref(), it))?;
                let copy = self.config(&format!("{}.pem", name.to_lowercase()));
                self.install(&copy, &text)?;
                value = copy.display().to_string();
            } else if !(name.starts_with("AWS_") || name.to_lowercase().ends_with("_proxy")) {
                continue;
            }
            variables.push((name, value));
        }

        let mut text = String::from("# Written by `mooseng offsite setup`.\n");
        variables.iter().for_each(|(name, value)| text += &assignment(name, value));
        // systemd reads it as root, so the keys of the bucket stay hidden from the daemons' user.
        dirs::replace(&self.settings(), &text, 0o600)
    }

    /// Makes the directory for the credential.
    pub fn prepare_credential(&self) -> Result<(), Fail> {
        dirs::make(STATE_DIR.as_ref())
    }

    /// Gives the credential to the units' user, under the name at which they look for it.
    pub fn install_credential(&self) -> Result<(), Fail> {
        let owner = systemd::user()?;
        let link = self.config("credential");
        let install = || {
            lchown(self.credential(), Some(owner.uid), Some(owner.gid))?;
            remove_if_present(&link)?;
            symlink(self.credential(), &link)
        };
        install().map_err(|error| Fail::at(&link, error))
    }

    /// Replaces the times of a job's timer by these lines of its section.
    pub fn write_timer(&self, job: Job, lines: &str) -> Result<(), Fail> {
        let path = self.timer_settings(job);
        let dir = path.with_file_name("");
        std::fs::create_dir_all(&dir).map_err(|error| Fail::at(&dir, error))?;
        // An empty assignment takes all times of the template away.
        dirs::replace(&path, &format!("[Timer]\nOnCalendar=\n{lines}\n"), 0o644)
    }

    /// Removes all but the key.
    pub fn remove(&self) -> Result<(), Fail> {
        let certificates =
            CERTIFICATE_VARIABLES.map(|name| self.config(&format!("{}.pem", name.to_lowercase())));
        let timers = Job::ALL.map(|job| self.timer_settings(job));
        let own = [self.config("credential"), self.credential(), self.settings()];
        for path in certificates.iter().chain(&timers).chain(&own) {
            remove_if_present(path).map_err(|error| Fail::at(path, error))?;
        }
        // A directory stays if the administrator has other settings in it.
        timers.iter().for_each(|path| _ = std::fs::remove_dir(path.with_file_name("")));
        Ok(())
    }
}

fn remove_if_present(path: &Path) -> std::io::Result<()> {
    std::fs::remove_file(path)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// A line of an environment file of systemd, which keeps all other characters within double quotes.
fn assignment(name: &str, value: &str) -> String {
    let mut line = format!("{name}=\"");
    for c in value.chars() {
        line.extend(matches!(c, '"' | '\\' | '$' | '`').then_some('\\'));
        line.push(c);
    }
    line + "\"\n"
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_value_cannot_leave_its_quotes() {
        assert_eq!(super::assignment("A", "b \"c\" $d\\"), "A=\"b \\\"c\\\" \\$d\\\\\"\n");
    }
}
