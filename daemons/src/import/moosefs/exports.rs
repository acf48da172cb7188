//! Reads `mfsexports.cfg`. No result or error has a password.

use crate::units;
use ipnet::{Ipv4Net, Ipv4Subnets};
use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// The options that have no counterpart here.
const LOST: [&str; 13] = [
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
    "disable",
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
}

/// Each line that is no comment, with its number.
pub fn parse(file: &[u8]) -> Vec<(usize, Result<Line, String>)> {
    let lines =
        file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file).split(|byte| *byte == b'\n');
    let one = |(number, text): (usize, &[u8])| {
        let words = Vec::from_iter(
            text.split(u8::is_ascii_whitespace)
                .filter(|it| !it.is_empty())
                .take_while(|it| it[0] != b'#'),
        );
        (!words.is_empty()).then(|| (number, line(&words)))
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
    Ok((uid, gid.ok_or(format!("this machine knows no group of user {uid}: give UID:GID"))?))
}

fn line(words: &[&[u8]]) -> Result<Line, String> {
    let [address, path, options @ ..] = words else {
        return Err("it needs an address and a directory".to_owned());
    };
    let from = match &*String::from_utf8_lossy(address) {
        "*" => Vec::new(),
        text => networks(text).ok_or("its first word is no address, network or range")?,
    };
    let mut rights =
        Rights { from: from.iter().map(Ipv4Net::to_string).collect(), ..Rights::default() };
    let mut lost = Vec::new();
    for (nth, option) in (1..)
        .zip(String::from_utf8_lossy(&options.join(&b',')).split(',').filter(|it| !it.is_empty()))
    {
        match option.split_once('=').unwrap_or((option, "")) {
            ("ro" | "readonly", "") => rights.writes = false,
            ("rw" | "readwrite", "") => rights.writes = true,
            ("alldirs" | "dynamicip", "") => {}
            ("password" | "md5pass", _) => rights.has_password = true,
            ("maproot", user) if matches!(user.split(':').next(), Some("0" | "root")) => {
                rights.root = true
            }
            ("maproot", _) => lost.push(format!("{option} (root counts as uid 65534)")),
            ("mapall", user) => rights.all_as = Some(owner(user)?),
            (name, _) if LOST.contains(&name) => lost.push(option.to_owned()),
            _ => return Err(format!("its option number {nth} is unknown")),
        }
    }
    lost.extend(
        rights
            .all_as
            .take_if(|it| it.0 == 0 || it.1 == 0)
            .map(|_| "mapall to id 0 (users stay themselves)".to_owned()),
    );
    lost.extend(
        (rights.all_as.is_some() && std::mem::take(&mut rights.root))
            .then(|| "maproot beside mapall (root is mapped too)".to_owned()),
    );
    let names = path.split(|byte| *byte == b'/').filter(|it| !matches!(*it, b"" | b"."));
    if names.clone().any(|it| it == b"..") {
        return Err("its directory has `..`".to_owned());
    }
    Ok(Line { path: (*path != b".").then(|| names.map(OsStr::from_bytes).collect()), rights, lost })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_people_keep_it() {
        let file = "\u{feff}# all\r\n\r\n 10.0.0.0-10.0.0.005\t/a//b/  rw, maproot=root,password=x#y,umask=022 # why\r\n* .\r\n10.1.2.3/255.255.0.0 / mapall=7:8";
        let (numbers, lines): (Vec<_>, Vec<_>) = parse(file.as_bytes())
            .into_iter()
            .map(|(number, line)| (number, line.unwrap()))
            .unzip();
        let from = vec!["10.0.0.0/30".into(), "10.0.0.4/31".into()];
        let rights = Rights { writes: true, root: true, all_as: None, has_password: true, from };
        assert_eq!(
            lines[0],
            Line { path: Some("a/b".into()), rights, lost: vec!["umask=022".into()] }
        );
        assert_eq!((numbers, &lines[1].path), (vec![3, 4, 5], &None));
        assert_eq!(
            lines[2].rights,
            Rights { all_as: Some((7, 8)), from: vec!["10.1.0.0/16".into()], ..Rights::default() }
        );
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
            "* / password=my secret",
        ] {
            assert!(
                parse(text.as_bytes())[0].1.as_ref().is_err_and(|why| !why.contains("secret")),
                "{text}"
            );
        }
    }
}
