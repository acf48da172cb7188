//! Parses the mount options after `-o`, which are those of mount(8).

use crate::mount::MountError;
use crate::mountinfo::MountEntry;
use rustix::mount::MountFlags;
use std::time::Duration;

/// For each mount flag of the kernel, the option that sets it and the one that clears it.
const FLAGS: [(&str, &str, MountFlags); 13] = [
    ("ro", "rw", MountFlags::RDONLY),
    ("nosuid", "suid", MountFlags::NOSUID),
    ("nodev", "dev", MountFlags::NODEV),
    ("noexec", "exec", MountFlags::NOEXEC),
    ("sync", "async", MountFlags::SYNCHRONOUS),
    ("dirsync", "nodirsync", MountFlags::DIRSYNC),
    ("noatime", "atime", MountFlags::NOATIME),
    ("nodiratime", "diratime", MountFlags::NODIRATIME),
    ("relatime", "norelatime", MountFlags::RELATIME),
    ("strictatime", "nostrictatime", MountFlags::STRICTATIME),
    ("lazytime", "nolazytime", MountFlags::LAZYTIME),
    ("nosymfollow", "symfollow", MountFlags::NOSYMFOLLOW),
    ("silent", "loud", MountFlags::SILENT),
];
/// Flags that exclude each other. If a list sets several, the last one wins.
const ACCESS_TIMES: MountFlags =
    MountFlags::NOATIME.union(MountFlags::RELATIME).union(MountFlags::STRICTATIME);

/// Options that are accepted and ignored: those that only mount(8) or systemd use, and those that
/// are always on for a MooseNG mount.
const IGNORED: [&str; 17] = [
    "defaults",
    "auto",
    "noauto",
    "user",
    "nouser",
    "users",
    "nousers",
    "owner",
    "noowner",
    "group",
    "nogroup",
    "nofail",
    "_netdev",
    "nomand",
    "nonempty",
    "default_permissions",
    "seclabel",
];
/// Beginnings of more ignored options, most of which have a value. When mount(8) remounts, it
/// copies `user_id` and `group_id` from the mount table.
const IGNORED_PREFIXES: [&str; 8] =
    ["x-", "X-", "comment=", "user=", "uhelper=", "helper=", "user_id=", "group_id="];
/// Beginnings of the options that the kernel passes on to SELinux or Smack.
const SECURITY_PREFIXES: [&str; 5] =
    ["context=", "fscontext=", "defcontext=", "rootcontext=", "smackfs"];

/// A parsed list of options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) flags: MountFlags,
    /// Whether other users may access the mount, if the list says so.
    pub(crate) allow_other: Option<bool>,
    /// Locks on files hold only between programs of this mount.
    pub(crate) local_locks: bool,
    /// close(2) always waits until the data of the file is durable.
    pub(crate) sync_close: bool,
    /// The kernel may show the mount with mapped ids. It then names the caller only in requests
    /// that create.
    pub(crate) allow_idmap: bool,
    /// No answer is valid by a time to live.
    pub(crate) exact: bool,
    /// How old the state may be that answers at an open.
    pub(crate) open_age: Duration,
    /// Every caller counts as one user, so the kernel must not check permissions by the caller's
    /// own.
    pub(crate) one_user: bool,
    /// The source to show in the mount table.
    pub(crate) source: Option<String>,
    /// Options for SELinux or Smack, as the user wrote them.
    pub(crate) security: Vec<String>,
}

impl Options {
    /// Parses the options of a new mount. It is `nosuid,nodev` unless the list says otherwise,
    /// because users of other machines can create files in it.
    pub(crate) fn parse(list: &[String]) -> Result<Options, MountError> {
        Options::change(MountFlags::NOSUID | MountFlags::NODEV, list)
    }

    /// Applies a list of options to `flags`. A later option wins over an earlier one.
    pub(crate) fn change(flags: MountFlags, list: &[String]) -> Result<Options, MountError> {
        let mut out = Options { flags, ..Options::none() };
        for option in list {
            if let Some(age) = option.strip_prefix("open_age=") {
                out.open_age = parse_age(age).ok_or_else(|| MountError::BadAge(option.clone()))?;
            } else if !out.take(option) {
                return Err(MountError::UnknownOption(option.clone()));
            }
        }
        Ok(out)
    }

    /// The flags of a mount in the mount table.
    pub(crate) fn present(entry: &MountEntry) -> Options {
        let mut present = Options::none();
        for option in split_options(&entry.options) {
            // The mount table also has options that only the kernel understands, such as `fd=3`.
            let _ = present.take(&option);
        }
        present
    }

    /// Whether changes of names must be durable when they return. The kernel leaves that to the
    /// filesystem.
    pub(crate) fn syncs_names(&self) -> bool {
        self.flags.intersects(MountFlags::SYNCHRONOUS | MountFlags::DIRSYNC)
    }

    pub(crate) fn none() -> Options {
        let flags = MountFlags::empty();
        let source = None;
        let security = Vec::new();
        let local_locks = false;
        let sync_close = false;
        Options {
            flags,
            allow_other: None,
            local_locks,
            sync_close,
            source,
            security,
            one_user: false,
            exact: false,
            allow_idmap: false,
            open_age: Duration::ZERO,
        }
    }

    /// Applies one option. Returns false if it is unknown.
    pub(crate) fn take(&mut self, option: &str) -> bool {
        for (set, clear, flag) in FLAGS {
            if option == set {
                if ACCESS_TIMES.contains(flag) {
                    self.flags.remove(ACCESS_TIMES);
                }
                self.flags.insert(flag);
                return true;
            }
            if option == clear {
                self.flags.remove(flag);
                return true;
            }
        }
        let begins = |names: &[&str]| names.iter().any(|name| option.starts_with(name));
        match option {
            "allow_other" => self.allow_other = Some(true),
            "noallow_other" => self.allow_other = Some(false),
            // NFS has the same options.
            "nolock" | "local_lock=all" => self.local_locks = true,
            "lock" | "local_lock=none" => self.local_locks = false,
            "allow_idmap" => self.allow_idmap = true,
            "exact" => self.exact = true,
            "noexact" => self.exact = false,
            "sync_close" => self.sync_close = true,
            "nosync_close" => self.sync_close = false,
            _ if begins(&SECURITY_PREFIXES) => self.security.push(option.to_owned()),
            _ => match option.strip_prefix("fsname=") {
                Some(source) => self.source = Some(source.trim_matches('"').to_owned()),
                None => {
                    return IGNORED.contains(&option) || begins(&IGNORED_PREFIXES);
                }
            },
        }
        true
    }

    /// The flags as options for fusermount3. It refuses options that it does not know, so those are
    /// left out that have no effect here. It adds `nosuid,nodev` itself.
    pub(crate) fn for_fusermount(&self) -> impl Iterator<Item = &'static str> {
        const KNOWN: [&str; 7] =
            ["ro", "noexec", "sync", "dirsync", "noatime", "nodiratime", "nosymfollow"];
        let flags = self.flags;
        FLAGS
            .into_iter()
            .filter(move |(name, _, flag)| KNOWN.contains(name) && flags.contains(*flag))
            .map(|(name, _, _)| name)
    }
}

/// Reads a time of at most a second: `1`, `0.5s` or `500ms`.
fn parse_age(text: &str) -> Option<Duration> {
    let (number, per_second) = match text.strip_suffix("ms") {
        Some(number) => (number, 1000.0),
        None => (text.strip_suffix('s').unwrap_or(text), 1.0),
    };
    let age = Duration::try_from_secs_f64(number.parse::<f64>().ok()? / per_second).ok()?;
    (age <= Duration::from_secs(1)).then_some(age)
}

/// Splits the text after `-o` at its commas. Commas in double quotes do not count, because SELinux
/// contexts have some.
pub fn split_options(text: &str) -> Vec<String> {
    let mut quoted = false;
    let parts = text.split(|character| {
        quoted ^= character == '"';
        character == ',' && !quoted
    });
    parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// Fails if an option is unknown. So a program can refuse it before it connects to the cluster.
pub fn check_options(options: &[String]) -> Result<(), MountError> {
    Options::parse(options).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Options {
        Options::parse(&split_options(text)).unwrap()
    }

    #[test]
    fn usual_options_of_fstab_are_accepted() {
        let fstab = "defaults,_netdev,nofail,noauto,x-systemd.automount,x-systemd.requires=a.service,users,owner,\
                     group,comment=ours,relatime,X-mount.mkdir=0755";
        let default = MountFlags::NOSUID | MountFlags::NODEV;
        assert_eq!(parse(fstab).flags, default | MountFlags::RELATIME);
        assert_eq!(parse("").flags, default);
        assert_eq!(parse("suid,dev,exec,rw,async").flags, MountFlags::empty());
        let error = Options::parse(&["ro".into(), "fast".into()]).unwrap_err();
        assert_eq!(error.to_string(), "unknown mount option `fast`");
    }

    #[test]
    fn the_last_option_wins() {
        assert!(!parse("ro,rw").flags.contains(MountFlags::RDONLY));
        assert!(parse("rw,ro").flags.contains(MountFlags::RDONLY));
        let times = parse("noatime,relatime,strictatime").flags & ACCESS_TIMES;
        assert_eq!(times, MountFlags::STRICTATIME);
        assert_eq!(parse("allow_other,noallow_other").allow_other, Some(false));
        assert!(parse("lock,nolock").local_locks && parse("local_lock=all").local_locks);
        assert!(!parse("nolock,lock").local_locks && !parse("").local_locks);
        for half in ["open_age=0.5", "open_age=.5s", "open_age=500ms"] {
            assert_eq!(parse(half).open_age, Duration::from_millis(500));
        }
        assert_eq!(["2", "-1", "soon", "", "nan"].map(parse_age), [None; 5]);
        assert!(parse("exact").exact && !parse("exact,noexact").exact);
        assert!(parse("sync_close").sync_close && !parse("sync_close,nosync_close").sync_close);
    }

    #[test]
    fn an_option_is_not_split_at_commas_in_quotes() {
        let context = r#"context="system_u:object_r:httpd_sys_content_t:s0:c1,c2""#;
        assert_eq!(parse(&format!("ro,{context},noexec")).security, [context]);
        assert_eq!(parse(r#"fsname="a,b",ro"#).source.unwrap(), "a,b");
    }

    #[test]
    fn fusermount3_gets_only_options_that_it_knows() {
        let options = parse("ro,noexec,relatime,lazytime,suid");
        assert_eq!(options.for_fusermount().collect::<Vec<_>>(), ["ro", "noexec"]);
    }
}
