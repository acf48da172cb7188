//! Reads times and sizes as people type them.

/// The number at the beginning of a text, and the word after it in lower case.
fn split(text: &str) -> Option<(f64, String)> {
    let word = text.trim().to_lowercase().replace('_', "");
    let (number, unit) = word.split_at(word.find(char::is_alphabetic).unwrap_or(word.len()));
    let number: f64 = number.trim().parse().ok().filter(|number| *number >= 0.0)?;
    Some((number, unit.to_owned()))
}

/// Milliseconds of a time with a unit, such as `30s`, `1.5 h` or `1h30m`. Only 0 needs no unit.
pub(crate) fn time_ms(text: &str) -> Option<u64> {
    let (mut rest, mut sum) = (text, 0_u64);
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
pub(crate) fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = split(text.trim().trim_end_matches("/s").trim_end_matches("/S"))?;
    let unit = unit.trim_end_matches('b').trim_end_matches('i');
    let power = ["", "k", "m", "g", "t", "p"].iter().position(|known| *known == unit)?;
    Some((number * (1_u64 << (10 * power)) as f64).ceil() as u64)
}

/// Nanoseconds since 1970 of a time that is not in the future: `90m` for so long ago, or as for `date -d`, such as `yesterday 14:00`.
pub(crate) fn moment_ns(text: &str) -> Option<u64> {
    let now_ns = mooseng::seam::wall_ns();
    if let Some(ms) = time_ms(text.trim().trim_end_matches("ago")) {
        return Some(now_ns.saturating_sub(ms.saturating_mul(1_000_000)));
    }
    // `date` takes single letters for time zones, and bare numbers for hours.
    let is_time =
        text.contains([' ', '-', ':', '@']) || ["yesterday", "today", "now"].contains(&text);
    let text = &if ["yesterday", "today"].contains(&text) {
        format!("{text} 00:00")
    } else {
        text.to_owned()
    };
    let parsed =
        parse_datetime::parse_datetime(text).ok().filter(|_| is_time && !text.trim().is_empty())?;
    let ns = u64::try_from(parsed.as_zoned()?.timestamp().as_nanosecond()).ok()?;
    (ns <= mooseng::seam::wall_ns()).then_some(ns)
}

/// A number of things such as `5000` or `1.5M`. Its units are powers of 1000.
pub(crate) fn count(text: &str) -> Option<u64> {
    let (number, unit) = split(text)?;
    let power = ["", "k", "m", "g"].iter().position(|known| *known == unit)?;
    Some((number * 1000_f64.powi(power as i32)).round() as u64)
}

/// A switch.
pub(crate) fn switch(text: &str) -> Option<bool> {
    match text.trim().to_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Some(true),
        "0" | "false" | "no" | "off" => Some(false),
        _ => None,
    }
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
            Some((mooseng::seam::wall_ns() + 60_000_000_000 - moment_ns(text)?) / 3_600_000_000_000)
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
}
