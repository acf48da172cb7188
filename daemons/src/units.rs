//! Reads times and sizes as people type them.

/// The number at the beginning of a text, and the word after it in lower case.
fn split(text: &str) -> Option<(f64, String)> {
    let word = text.trim().to_lowercase().replace('_', "");
    let (number, unit) = word.split_at(word.find(char::is_alphabetic).unwrap_or(word.len()));
    let number: f64 = number.trim().parse().ok().filter(|number| *number >= 0.0)?;
    Some((number, unit.to_owned()))
}

/// Milliseconds of a time with a unit, such as `30s` or `1.5 h`. Only 0 needs no unit.
pub(crate) fn time_ms(text: &str) -> Option<u64> {
    let (number, unit) = split(text)?;
    let ms = match unit.as_str() {
        "" if number == 0.0 => 0,
        "ms" => 1,
        "s" | "sec" | "second" | "seconds" => 1_000,
        "m" | "min" | "minute" | "minutes" => 60_000,
        "h" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        _ => return None,
    };
    Some((number * f64::from(ms)).ceil() as u64)
}

/// Bytes of a size such as `64M` or `1.5 GiB`, also with `/s`. All units are powers of 1024.
pub(crate) fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = split(text.trim().trim_end_matches("/s").trim_end_matches("/S"))?;
    let unit = unit.trim_end_matches('b').trim_end_matches('i');
    let power = ["", "k", "m", "g", "t"].iter().position(|known| *known == unit)?;
    Some((number * (1_u64 << (10 * power)) as f64).ceil() as u64)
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
        assert_eq!(["30", "s", "-1s", "1,5h", "3 weeks", "64K", "1e3s"].map(time_ms), [None; 7]);
        assert_eq!(["", "M", "-1", "30s", "inf", "1,5G"].map(bytes), [None; 6]);
    }
}
