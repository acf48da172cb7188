//! Reads times and sizes as people type them.

use crate::fail::Fail;
use mooseng_core::pb::Owner;

/// The number at the beginning of a text, and the word after it in lower case.
fn split(text: &str) -> Option<(f64, String)> {
    let word = text.trim().to_lowercase().replace('_', "");
    let (number, unit) = word.split_at(word.find(char::is_alphabetic).unwrap_or(word.len()));
    let number: f64 = number.trim().parse().ok().filter(|number| *number >= 0.0)?;
    Some((number, unit.to_owned()))
}

/// Milliseconds of a time with a unit, such as `30s`, `1.5 h` or `1h30m`. Only 0 needs no unit.
pub fn time_ms(text: &str) -> Option<u64> {
    let mut rest = text;
    let mut sum = 0_u64;
    loop {
        let unit = rest.find(char::is_alphabetic).unwrap_or(rest.len());
        let next = rest[unit..].find(|c: char| c.is_ascii_digit() || c == '.');
        let (part, later) = rest.split_at(next.map_or(rest.len(), |next| unit + next));
        (rest, sum) = (later, sum.saturating_add(part_ms(part)?));
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

fn part_ms(text: &str) -> Option<u64> {
    let (number, unit) = split(text)?;
    let ms = match unit.as_str() {
        "" if number == 0.0 => 0,
        "ms" => 1,
        "s" | "sec" | "second" | "seconds" => 1_000,
        "m" | "min" | "minute" | "minutes" => 60_000,
        "h" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        "w" | "week" | "weeks" => 604_800_000,
        _ => return None,
    };
    Some((number * f64::from(ms)).ceil() as u64)
}

/// Bytes of a size such as `64M` or `1.5 GiB`, also with `/s`. All units are powers of 1024.
pub fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = split(text.trim().trim_end_matches("/s").trim_end_matches("/S"))?;
    let unit = unit.trim_end_matches('b').trim_end_matches('i');
    let power = ["", "k", "m", "g", "t", "p"].iter().position(|known| *known == unit)?;
    Some((number * (1_u64 << (10 * power)) as f64).ceil() as u64)
}

/// Nanoseconds since 1970 of a time that is not in the future: `90m` for so long ago, or as for
/// `date -d`, such as `yesterday 14:00`.
pub fn moment_ns(text: &str) -> Option<u64> {
    let now_ns = mooseng_core::seam::wall_ns();
    if let Some(ms) = time_ms(text.trim().trim_end_matches("ago")) {
        return Some(now_ns.saturating_sub(ms.saturating_mul(1_000_000)));
    }
    date_ns(text).filter(|ns| *ns <= mooseng_core::seam::wall_ns())
}

/// Milliseconds until a time in the future: `30d` from now, or a date as for [`moment_ns`].
pub fn ms_until(text: &str) -> Option<u64> {
    let until =
        || Some(date_ns(text)?.checked_sub(mooseng_core::seam::wall_ns())?.div_ceil(1_000_000));
    time_ms(text).or_else(until).filter(|ms| *ms > 0)
}

fn date_ns(text: &str) -> Option<u64> {
    let text = text.to_lowercase().replace(',', " ");
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_plain = |nth: &usize| is_plain(&words, *nth);
    let (plain, others): (Vec<usize>, Vec<usize>) = (0..words.len()).partition(is_plain);
    let mut text = plain.iter().map(|nth| words[*nth]).collect::<Vec<_>>().join(" ");
    match text.as_str() {
        "yesterday" | "today" => text += " 00:00",
        "now" => {}
        // A single word may be the mistyped name of a snapshot.
        word if !word.contains([' ', '-', ':', '@']) => return None,
        _ => {}
    }
    let parsed = parse_datetime::parse_datetime(&text).ok()?;
    let at = parsed.as_zoned()?;
    // Names such as CST and IST stand for several zones, so only that of the user's own zone
    // counts.
    let zone = at.strftime("%Z").to_string().to_lowercase();
    let ns = u64::try_from(at.timestamp().as_nanosecond()).ok()?;
    others.iter().all(|nth| words[*nth] == zone).then_some(ns)
}

/// Whether a word of a time has one meaning. `date` also takes letters for time zones, and bare
/// numbers for hours or years.
fn is_plain(words: &[&str], nth: usize) -> bool {
    const MONTHS: &str =
        "january february march april may june july august september october november december";
    const DAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";
    const UNITS: &str = "sec second min minute hour day week fortnight month year am pm";
    const OTHERS: &str = "now today yesterday last ago utc gmt z cet cest eet eest jst";
    let begins =
        |all: &str, word: &str| word.len() >= 3 && all.split(' ').any(|it| it.starts_with(word));
    let is_unit = |word: &str| UNITS.split(' ').any(|it| it == word.trim_end_matches('s'));
    let shape: String =
        words[nth].chars().map(|c| if c.is_ascii_digit() { '9' } else { c }).collect();
    let shape = shape.as_str();
    let rest = shape.trim_start_matches('9');
    let is_offset = |it: &str| {
        it.strip_prefix(['+', '-']).is_some_and(|it| ["99", "9999", "99:99"].contains(&it))
    };
    let is_date = |it: &str| ["9999-99-99", "9999-99-9", "9999-9-99", "9999-9-9"].contains(&it);
    let is_clock = |it: &str| {
        let (clock, end) = it.split_at(it.find(|c| !"9:.".contains(c)).unwrap_or(it.len()));
        let is_whole = ["9:99", "9:99:99"]
            .contains(&clock.replacen("99:", "9:", usize::from(clock.starts_with("99:"))).as_str());
        (is_whole || clock.starts_with("99:99:99."))
            && (["", "z", "am", "pm"].contains(&end) || is_offset(end))
    };
    match shape.split_once('t').filter(|(date, _)| is_date(date)) {
        Some((_, clock)) => is_clock(clock),
        None if rest.is_empty() => {
            words.get(nth + 1).is_some_and(|next| is_unit(next))
                || words.iter().any(|it| begins(MONTHS, it))
        }
        None if is_offset(shape) => nth > 0 && words[nth - 1].contains(':'),
        None => {
            is_date(shape)
                || is_clock(shape)
                || is_unit(rest)
                || begins(MONTHS, shape)
                || begins(DAYS, shape)
                || OTHERS.split(' ').any(|it| it == shape)
                || ["@999999999", "@9999999999"].contains(&shape)
        }
    }
}

/// A number of things such as `5000` or `1.5M`. Its units are powers of 1000.
pub fn count(text: &str) -> Option<u64> {
    let (number, unit) = split(text)?;
    let power = ["", "k", "m", "g"].iter().position(|known| *known == unit)?;
    Some((number * 1000_f64.powi(power as i32)).round() as u64)
}

/// A switch.
pub fn switch(text: &str) -> Option<bool> {
    match text.trim().to_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Some(true),
        "0" | "false" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// A user and a group as `UID:GID`, or one number for both.
pub fn owner(text: &str) -> Result<Owner, Fail> {
    let (uid, gid) = text.split_once(':').unwrap_or((text, text));
    let both = uid.trim().parse().ok().zip(gid.trim().parse().ok());
    let malformed = || {
        Fail::usage(format!(
            "`{text}` is not a valid UID:GID: specify numeric IDs, such as 1000:1000"
        ))
    };
    both.map(|(uid, gid)| Owner { uid, gid }).ok_or_else(malformed)
}

/// The id of a user that is given by its name or number, and its group if this machine knows the
/// user.
pub fn user(text: &str) -> Result<(u32, Option<u32>), Fail> {
    use nix::unistd::User;
    let number = text.trim().parse::<u32>().ok();
    let known = number
        .map_or_else(|| User::from_name(text.trim()), |uid| User::from_uid(uid.into()))
        .ok()
        .flatten();
    let found =
        known.map(|it| (it.uid.as_raw(), Some(it.gid.as_raw()))).or(number.map(|uid| (uid, None)));
    found.ok_or_else(|| {
        Fail::usage(format!("user {text:?} does not exist on this machine: specify a numeric UID"))
    })
}

/// The id of a group that is given by its name or number.
pub fn group(text: &str) -> Result<u32, Fail> {
    let found = text
        .trim()
        .parse()
        .ok()
        .or_else(|| Some(nix::unistd::Group::from_name(text.trim()).ok()??.gid.as_raw()));
    found.ok_or_else(|| {
        Fail::usage(format!("group {text:?} does not exist on this machine: specify a numeric GID"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_have_their_own_units() {
        assert_eq!(
            ["30s", " 1.5 H", "5m", "250ms", "0"].map(time_ms),
            [30_000, 5_400_000, 300_000, 250, 0].map(Some)
        );
        assert_eq!(
            ["64M", "1.5 KiB", "25mb/s", "1_000"].map(bytes),
            [64 << 20, 1536, 25 << 20, 1000].map(Some)
        );
        assert_eq!(["30", "s", "-1s", "1,5h", "3 months", "64K", "1e3s"].map(time_ms), [None; 7]);
        assert_eq!(
            ["1h30m", "1 week 2 days", "1h30"].map(time_ms),
            [Some(5_400_000), Some(777_600_000), None]
        );
        assert_eq!(["", "M", "-1", "30s", "inf", "1,5G"].map(bytes), [None; 6]);
        assert_eq!(["1.5T", "500 GB"].map(bytes), [3 << 39, 500 << 30].map(Some));
        assert_eq!(
            ["5M", "1.1k", "7", "2 GB"].map(count),
            [Some(5_000_000), Some(1100), Some(7), None]
        );
    }

    #[test]
    fn moments_are_read_as_people_type_them() {
        let hours_ago = |text| {
            Some(
                (mooseng_core::seam::wall_ns() + 60_000_000_000 - moment_ns(text)?)
                    / 3_600_000_000_000,
            )
        };
        assert_eq!(
            ["90m", "2 hours ago", "1 week ago"].map(|text| hours_ago(text).map(|h| h.min(167))),
            [1, 2, 167].map(Some)
        );
        assert!((9..=35).contains(&hours_ago("yesterday 14:00").unwrap()));
        assert_eq!(moment_ns("2020-12-24 10:00Z"), Some(1_608_804_000_000_000_000));
        assert!(
            moment_ns("2020-12-24")
                .is_some_and(|ns| (ns / 1_000_000_000).abs_diff(1_608_768_000) <= 14 * 3600)
        );
        assert_eq!(
            ["", "s", "12", "before-upgrade", "tomorrow 9:00", "2020-13-01"].map(moment_ns),
            [None; 6]
        );
    }

    #[test]
    fn a_mistyped_name_or_an_ambiguous_zone_is_no_moment() {
        for text in [
            "2020-12-24 10:00 XST",
            "2020-12-24 10:00 a",
            "2020-12-24a",
            "2020-12-24-1",
            "2020-12-24 10",
            "v-1",
            "a-1",
            "@2020",
            "@2020-12-24T10.42",
            "daily-2020-12-24",
            "1/2/2020 10:00",
            "release 2",
            "day-1",
            "may",
        ] {
            assert_eq!(moment_ns(text), None, "{text}");
        }
        for text in [
            "2020-12-24T11:00+01:00",
            "2020-12-24 04:00 -0600",
            "Thu Dec 24 10:00:00 UTC 2020",
            "24 Dec 2020 11:00 CET",
            "@1608804000",
        ] {
            assert_eq!(moment_ns(text), Some(1_608_804_000_000_000_000), "{text}");
        }
    }

    #[test]
    fn a_printed_date_is_read_again_but_not_with_a_stray_letter() {
        use mooseng_proptests::{Draw, SplitMix};
        let mut draw = SplitMix(1);
        for _ in 0..2000 {
            let ns = draw.below(1_700_000_000) * 1_000_000_000;
            let mut text = mooseng_trees::date(ns.cast_signed());
            assert_eq!(moment_ns(&text), Some(ns), "{text}");
            text.insert(
                draw.below(text.len() as u64 + 1) as usize,
                ['a', 'q', 'x', 'é'][draw.below(4) as usize],
            );
            assert_eq!(moment_ns(&text), None, "{text}");
        }
    }
}
