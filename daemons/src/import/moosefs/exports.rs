//! Reads `mfsexports.cfg` as MooseFS does, so that no export gets more rights than it had. No result
//! or error has a password.

use ipnet::{Ipv4Net, Ipv4Subnets};
use mooseng_process::units;
use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// The options that have no counterpart here.
const LOST: [&str; 12] = [
    "admin",
    "canchangequota",
    "ignoregid",
    "umask",
    "sclassgroups",
    "minversion",
    "mingoal",
    "maxgoal",
    "mintrashtime",
    "maxtrashtime",
    "mintrashretention",
    "maxtrashretention",
];

#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Rights {
    pub writes: bool,
    pub root: bool,
    pub all_as: Option<(u32, u32)>,
    pub has_password: bool,
    /// None stands for all addresses.
    pub from: Vec<String>,
}

#[derive(Debug, PartialEq)]
pub struct Line {
    /// From MooseFS's root on; `None` for its filesystem of the trash.
    pub path: Option<PathBuf>,
    pub rights: Rights,
    pub lost: Vec<String>,
    /// Why any export for this line would give more rights than MooseFS did.
    pub refusal: Option<&'static str>,
}

/// Each line that is no comment, with its number.
pub fn parse(file: &[u8]) -> Vec<(usize, Result<Line, String>)> {
    let lines =
        file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file).split(|byte| *byte == b'\n');
    let one = |(number, text): (usize, &[u8])| {
        let words = Vec::from_iter(text.split(u8::is_ascii_whitespace).filter(|it| !it.is_empty()));
        words.first().is_some_and(|it| it[0] != b'#').then(|| (number, line(&words)))
    };
    (1..).zip(lines).filter_map(one).collect()
}

fn networks(text: &str) -> Option<Vec<Ipv4Net>> {
    let address = |text: &str| {
        Some(Ipv4Addr::from(
            <[u8; 4]>::try_from(
                text.split('.').map(|it| it.parse().ok()).collect::<Option<Vec<_>>>()?,
            )
            .ok()?,
        ))
    };
    if let Some((first, mask)) = text.split_once('/') {
        let bits = mask.parse().ok().or_else(|| ipnet::ipv4_mask_to_prefix(address(mask)?).ok())?;
        return Some(vec![Ipv4Net::new(address(first)?, bits).ok()?.trunc()]);
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(Vec::from_iter(Ipv4Subnets::new(address(first)?, address(last)?, 0)))
        .filter(|all| !all.is_empty())
}

fn owner(text: &str) -> Result<(u32, u32), String> {
    let (user, group) =
        text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
    let (uid, own) = units::user(user).map_err(|it| it.to_string())?;
    let gid = group.map(units::group).transpose().map_err(|it| it.to_string())?.or(own);
    Ok((
        uid,
        gid.ok_or(format!("cannot find the group of user {uid} on this machine: specify UID:GID"))?,
    ))
}

fn line(words: &[&[u8]]) -> Result<Line, String> {
    let [address, path, options @ ..] = words else {
        return Err("it needs an address and a directory".to_owned());
    };
    let from = match &*String::from_utf8_lossy(address) {
        "*" => Vec::new(),
        text => networks(text).ok_or("the first field is not an address, network or range")?,
    };
    let mut rights =
        Rights { from: from.iter().map(Ipv4Net::to_string).collect(), ..Rights::default() };
    let mut lost = Vec::new();
    let mut refusal = None;
    let mut is_in_comment = false;
    // Only commas part the options, and a comment counts as a part of the option before it.
    let options = options.join(&b' ');
    let options = String::from_utf8_lossy(&options);
    for (nth, option) in (1..).zip(options.split(',').map(str::trim).filter(|it| !it.is_empty())) {
        let follows_comment = is_in_comment;
        is_in_comment |= option.starts_with('#') || option.contains(" #");
        match option.split_once('=').unwrap_or((option, "")) {
            _ if option.starts_with('#') => {}
            (name, _) if name.contains(' ') && !follows_comment => lost.push(format!(
                "option number {nth}, which MooseFS ignores because it contains a space"
            )),
            ("password", _) => rights.has_password = true,
            ("disable", _) => refusal = Some("it disables operations"),
            (_, value) if value.contains(' ') => {
                refusal = Some("MooseFS rejects a value that contains a space or a comment")
            }
            ("ro" | "readonly", "") => rights.writes = false,
            ("rw" | "readwrite", "") => rights.writes = true,
            ("alldirs" | "dynamicip", "") => {}
            ("md5pass", _) => rights.has_password = true,
            ("maproot", user) if matches!(user.split(':').next(), Some("0" | "root")) => {
                rights.root = true
            }
            ("maproot", _) => lost.push(format!("{option} (root is mapped to uid 65534)")),
            ("mapall", user) => rights.all_as = Some(owner(user)?),
            (name, _) if LOST.contains(&name) => lost.push(option.to_owned()),
            _ if follows_comment => {}
            _ => return Err(format!("option number {nth} is unknown")),
        }
    }
    lost.extend(
        rights
            .all_as
            .take_if(|it| it.0 == 0 || it.1 == 0)
            .map(|_| "mapall to ID 0 (users keep their own IDs)".to_owned()),
    );
    lost.extend(
        (rights.all_as.is_some() && std::mem::take(&mut rights.root))
            .then(|| "maproot combined with mapall (root is mapped too)".to_owned()),
    );
    let names = path.split(|byte| *byte == b'/').filter(|it| !matches!(*it, b"" | b"."));
    if names.clone().any(|it| it == b"..") {
        return Err("the directory contains `..`".to_owned());
    }
    let path = (*path != b".").then(|| names.map(OsStr::from_bytes).collect());
    Ok(Line { path, rights, lost, refusal })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_people_keep_it() {
        let file = "\u{feff}# all\r\n\r\n 10.0.0.0-10.0.0.005\t/a//b/  rw, maproot=root,umask=022,password=x#y # why, not\r\n* .\r\n10.1.2.3/255.255.0.0 / mapall=7:8";
        let (numbers, lines): (Vec<_>, Vec<_>) = parse(file.as_bytes())
            .into_iter()
            .map(|(number, line)| (number, line.unwrap()))
            .unzip();
        let from = vec!["10.0.0.0/30".into(), "10.0.0.4/31".into()];
        let rights = Rights { writes: true, root: true, all_as: None, has_password: true, from };
        assert_eq!(
            lines[0],
            Line {
                path: Some("a/b".into()),
                rights,
                lost: vec!["umask=022".into()],
                refusal: None
            }
        );
        assert_eq!((numbers, &lines[1].path), (vec![3, 4, 5], &None));
        assert_eq!(
            lines[2].rights,
            Rights { all_as: Some((7, 8)), from: vec!["10.1.0.0/16".into()], ..Rights::default() }
        );
    }

    #[test]
    fn a_line_gives_no_more_than_moosefs_did() {
        let read = |options| parse(format!("* / {options}").as_bytes()).remove(0).1.unwrap();
        for options in ["rw maproot=0", "rw # note", "password=my secret rw", "rw password=secret"]
        {
            let line = read(options);
            assert!(!line.rights.writes && !line.rights.root, "{options}");
            assert!(!format!("{line:?}").contains("secret"), "{options}");
        }
        for options in ["rw,maproot=0 # note", "rw,disable=unlink"] {
            assert!(read(options).refusal.is_some(), "{options}");
        }
    }

    #[test]
    fn a_wrong_line_is_named_without_its_password() {
        for text in [
            "*",
            "host / rw",
            "10.0.0.9-10.0.0.1 /",
            "10.0.0.0/33 /",
            "* /.. rw",
            "* / pasword=secret",
        ] {
            assert!(
                parse(text.as_bytes())[0].1.as_ref().is_err_and(|why| !why.contains("secret")),
                "{text}"
            );
        }
    }
}
