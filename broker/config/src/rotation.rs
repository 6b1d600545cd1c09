//! The times at which the log is rotated, in RabbitMQ's notation.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A recurring local time, such as `$D0` (daily at midnight), `$W0D23` (Sundays at 23:00), `$M1D6` (the first day of a
/// month at 6:00), `$ML` (its last day) or `$H30` (hourly at half past). `H` also adds minutes to the other forms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RotationSchedule {
    /// The days on which it occurs.
    pub days: RotationDays,
    /// 0 to 23; `None` means every hour.
    pub hour: Option<u32>,
    /// 0 to 59.
    pub minute: u32,
    text: String,
}

/// The days of a [`RotationSchedule`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationDays {
    /// Every day.
    All,
    /// A day of the week, from 0 for Sunday to 6.
    OfWeek(u32),
    /// A day of the month from 1 to 31, or the last day of a shorter month.
    OfMonth(u32),
}

/// A text that is not a [`RotationSchedule`].
#[derive(Debug, thiserror::Error)]
#[error("found `{0}`, expected a schedule such as $D0 (daily at 0:00), $W0D23 (Sundays at 23:00) or $M1D6 (monthly)")]
pub struct InvalidSchedule(String);

impl FromStr for RotationSchedule {
    type Err = InvalidSchedule;

    fn from_str(text: &str) -> Result<Self, InvalidSchedule> {
        parse(text).ok_or_else(|| InvalidSchedule(text.to_owned()))
    }
}

impl TryFrom<String> for RotationSchedule {
    type Error = InvalidSchedule;

    fn try_from(text: String) -> Result<Self, InvalidSchedule> {
        text.parse()
    }
}

impl From<RotationSchedule> for String {
    fn from(schedule: RotationSchedule) -> Self {
        schedule.text
    }
}

fn parse(text: &str) -> Option<RotationSchedule> {
    let normalized = text.replace("ML", "M31").replace("Ml", "M31");
    let mut rest = normalized.strip_prefix('$').filter(|rest| !rest.is_empty())?;
    // An invalid part stays in `rest`.
    let mut part = |letter: char, min: u32, max: u32| {
        let after = rest.strip_prefix(letter)?;
        let (digits, after) = after.split_at(after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len()));
        let number = digits.parse::<u32>().ok().filter(|number| (min..=max).contains(number))?;
        rest = after;
        Some(number)
    };
    let days = part('W', 0, 6).map(RotationDays::OfWeek).or_else(|| part('M', 1, 31).map(RotationDays::OfMonth));
    let hour = part('D', 0, 23).or(days.map(|_| 0));
    let minute = part('H', 0, 59).unwrap_or(0);
    rest.is_empty().then(|| RotationSchedule {
        days: days.unwrap_or(RotationDays::All),
        hour,
        minute,
        text: text.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::RotationDays::{All, OfMonth, OfWeek};
    use super::*;

    #[test]
    fn schedules_are_parsed() {
        for (text, expected) in [
            ("$D0", (All, Some(0), 0)),
            ("$H30", (All, None, 30)),
            ("$W0D23H5", (OfWeek(0), Some(23), 5)),
            ("$M15", (OfMonth(15), Some(0), 0)),
            ("$MLD6", (OfMonth(31), Some(6), 0)),
        ] {
            assert_eq!(parse(text).map(|it| (it.days, it.hour, it.minute)), Some(expected), "{text}");
        }
        for invalid in ["", "$", "D0", "$D", "$D24", "$W7", "$M0", "$W1M1", "$H60", "$D0é", "$D99999999999"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
