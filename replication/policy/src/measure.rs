//! Parsers for durations and sizes with units. All configuration files use the same notation.

/// Parses a time into milliseconds: `"600ms"`, `"10 s"`, `"0.5s"`, `"1m30s"`, `"2 hours"`.
#[must_use]
pub fn millis(text: &str) -> Option<u64> {
    let mut rest = text.trim();
    let mut sum = 0u64;
    while !rest.is_empty() {
        let (number, after) = Number::read(rest)?;
        let after = after.trim_start();
        let (unit, after) = after.split_at(after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len()));
        let factor = match unit {
            "ms" | "millisecond" | "milliseconds" => 1,
            "s" | "sec" | "second" | "seconds" => 1_000,
            "m" | "min" | "minute" | "minutes" => 60_000,
            "h" | "hour" | "hours" => 3_600_000,
            "d" | "day" | "days" => 86_400_000,
            _ => return None,
        };
        sum = sum.checked_add(number.times(factor)?)?;
        rest = after.trim_start();
    }
    (!text.trim().is_empty()).then_some(sum)
}

/// Parses a size into bytes: `"65536"`, `"16MiB"`, `"1.5 GB"`, `"512M"`. Case does not matter.
/// `kB`, `MB`, `GB` and `TB` are powers of 1000, all other units powers of 1024.
#[must_use]
pub fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = Number::read(text.trim())?;
    let factor = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "ki" | "kib" => 1 << 10,
        "m" | "mi" | "mib" => 1 << 20,
        "g" | "gi" | "gib" => 1 << 30,
        "t" | "ti" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return None,
    };
    number.times(factor)
}

/// Parses an age, as RabbitMQ's streams write it, into milliseconds: a number and one of the units
/// `Y`, `M`, `D`, `h`, `m` and `s` (a year has 365 days, a month 30).
#[must_use]
pub fn age(text: &str) -> Option<u64> {
    let unit = text.chars().next_back()?;
    let digits = text.get(..text.len() - unit.len_utf8())?;
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let seconds: u64 = match unit {
        'Y' => 365 * 86_400,
        'M' => 30 * 86_400,
        'D' => 86_400,
        'h' => 3_600,
        'm' => 60,
        's' => 1,
        _ => return None,
    };
    let number = digits.parse::<u64>().unwrap_or(u64::MAX);
    (number > 0).then(|| number.saturating_mul(seconds * 1_000))
}

/// A decimal number: its digits, and how many of them follow the decimal point.
struct Number {
    digits: u64,
    decimals: u32,
}

impl Number {
    /// Parses the number at the start of a text, and returns it with the remaining text.
    fn read(text: &str) -> Option<(Self, &str)> {
        let end = text.find(|c: char| !c.is_ascii_digit() && !matches!(c, '_' | '.')).unwrap_or(text.len());
        let (number, rest) = text.split_at(end);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        if !whole.starts_with(|c: char| c.is_ascii_digit()) || fraction.is_empty() || fraction.contains(['.', '_']) {
            return None;
        }
        let fraction = fraction.trim_end_matches('0');
        let digits = format!("{}{fraction}", whole.replace('_', "")).parse().ok()?;
        Some((Self { digits, decimals: u32::try_from(fraction.len()).ok()? }, rest))
    }

    /// The number times the unit, rounded down.
    fn times(&self, unit: u64) -> Option<u64> {
        let all = u128::from(self.digits) * u128::from(unit);
        u64::try_from(all / 10u128.checked_pow(self.decimals)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units_and_may_have_several() {
        for (text, expected) in [
            ("600ms", 600),
            ("90 s", 90_000),
            ("0.6s", 600),
            ("1m30s", 90_000),
            ("1h 5 min", 3_900_000),
            ("2 days", 172_800_000),
        ] {
            assert_eq!(millis(text), Some(expected), "{text}");
        }
        for wrong in ["", "5", "-1s", "5 parsecs", "ms", "1M", "1.2.3s", "99999999999999999999s", "1m30"] {
            assert_eq!(millis(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn size_units_are_binary_unless_they_are_explicitly_decimal() {
        for (text, expected) in [
            ("1_000_000", 1_000_000),
            ("128KiB", 131_072),
            ("128k", 131_072),
            ("16Mi", 16 << 20),
            ("512M", 512 << 20),
            ("2 GiB", 2 << 30),
            ("16mb", 16_000_000),
            ("1.5GB", 1_500_000_000),
            ("0.1GiB", 107_374_182),
        ] {
            assert_eq!(bytes(text), Some(expected), "{text}");
        }
        for wrong in ["", "MiB", "1XB", "-3", "1,5GB", "16777216TiB", "1m s"] {
            assert_eq!(bytes(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn ages_are_read_as_rabbitmq_reads_them() {
        for (text, seconds) in
            [("7D", 604_800), ("12h", 43_200), ("1Y", 31_536_000), ("2M", 5_184_000), ("5m", 300), ("30s", 30)]
        {
            assert_eq!(age(text), Some(seconds * 1_000), "{text}");
        }
        assert_eq!(age("99999999999999999999Y"), Some(u64::MAX));
        for text in ["", "D", "0D", "-1D", "abc", "10", "1y", "1d", "1.5h", "1H", "1D2h", "1é"] {
            assert_eq!(age(text), None, "{text}");
        }
    }
}
