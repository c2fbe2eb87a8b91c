//! Times as people type them. One that could mean two instants is refused with the reason,
//! and so is one with a word that is not understood or that contradicts another.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ToSpan};

const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// Why a time was refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum TimeError {
    #[error(
        "expected a time such as 2026-03-31T14:05:00Z, \"2026-03-31 14:05\" (local time), \
             \"yesterday 14:05\" or \"10m ago\""
    )]
    Syntax,
    #[error("it is ambiguous: a day has many states. Add the time of day, such as 14:05")]
    NoTimeOfDay,
    #[error("it is ambiguous: the order of day and month differs by country. Write YYYY-MM-DD")]
    DateOrder,
    #[error(
        "it is ambiguous: a zone abbreviation may stand for several zones. Write the offset, \
             such as +01:00, a name such as Europe/Berlin, or UTC"
    )]
    ZoneName,
    #[error("the local time zone is unknown; check TZ, or add an offset such as +01:00, or UTC")]
    NoLocalZone,
    #[error("there is no time zone with this name")]
    UnknownZone,
    #[error("it is ambiguous: that weekday is today. Write \"today\", or \"last\" before the day")]
    SameWeekday,
    #[error("that date was not on that weekday")]
    WrongWeekday,
    #[error(
        "it is ambiguous: a number may be a revision, a Unix time or an age. Write \
             --to-revision=N, @SECONDS or \"10m ago\""
    )]
    Number,
    #[error(
        "it is ambiguous: daylight saving time ended, so the clock showed it twice. Write {0} \
             or {1}"
    )]
    Repeated(String, String),
    #[error("the local clock never showed it, because daylight saving time began")]
    Skipped,
    #[error("it is in the future: now is {0}. A time without a zone is local time")]
    Future(String),
}

/// Formats Unix milliseconds, so that [`parse_time`] returns them.
pub fn format_time(time_ms: i64) -> String {
    Timestamp::from_millisecond(time_ms)
        .map_or_else(|_| format!("@{}", time_ms / 1000), |time| format!("{time:.3}"))
}

/// Like [`format_time`], followed by the local time where that differs.
pub fn describe_time(time_ms: i64) -> String {
    let utc = format_time(time_ms);
    match (Timestamp::from_millisecond(time_ms), local_zone()) {
        (Ok(time), Some(zone)) if zone.to_offset(time) != Offset::UTC => {
            let local = time.to_zoned_datetime(zone).strftime("%a %F %T %:z");
            format!("{utc} ({local} in local time)")
        }
        _ => utc,
    }
}

/// The current time in Unix milliseconds.
pub fn now_ms() -> i64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as i64)
}

/// The local zone: UTC if none is configured, and `None` if the configured one is unknown.
fn local_zone() -> Option<TimeZone> {
    let is_configured =
        std::env::var_os("TZ").is_some() || std::fs::symlink_metadata("/etc/localtime").is_ok();
    if is_configured {
        TimeZone::try_system().ok().filter(|zone| !zone.is_unknown())
    } else {
        Some(TimeZone::UTC)
    }
}

/// Parses a time in the past into Unix milliseconds.
///
/// # Errors
/// It is invalid, ambiguous or in the future.
pub fn parse_time(text: &str) -> Result<i64, TimeError> {
    parse_at(text, Timestamp::now(), local_zone())
}

fn parse_at(text: &str, now: Timestamp, local: Option<TimeZone>) -> Result<i64, TimeError> {
    // To systemd and others, "1M" is a month.
    if text.split(|at: char| !at.is_alphabetic()).any(|word| word == "M") {
        return Err(TimeError::Syntax);
    }
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
    let now_ms = now.as_millisecond();
    let time_ms = if text == "now" {
        now_ms
    } else if let Some(seconds) = text.strip_prefix('@') {
        let seconds = seconds.parse::<f64>().ok().filter(|seconds| seconds.is_finite());
        (seconds.ok_or(TimeError::Syntax)? * 1000.0).round() as i64
    } else if text.parse::<f64>().is_ok() {
        return Err(TimeError::Number);
    } else if let Some(age) = age_ms(text.strip_suffix(" ago").unwrap_or(&text)) {
        now_ms.saturating_sub(age)
    } else {
        // `systemctl status` appends the age.
        let stamp = text.split_once("; ").filter(|(_, age)| age.ends_with(" ago"));
        absolute(stamp.map_or(&text, |(stamp, _)| stamp), now, local)?.as_millisecond()
    };
    if time_ms > now_ms { Err(TimeError::Future(format_time(now_ms))) } else { Ok(time_ms) }
}

/// Parses `10m`, `1h30m` or `2 days`.
fn age_ms(text: &str) -> Option<i64> {
    let (mut rest, mut total) = (text, 0.0);
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|at: char| at.is_alphabetic())?);
        let (unit, after) =
            after.split_at(after.find(|at: char| !at.is_alphabetic()).unwrap_or(after.len()));
        let unit_ms = match unit {
            "ms" => 1,
            "s" | "sec" | "secs" | "second" | "seconds" => 1000,
            "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
            "d" | "day" | "days" => 86_400_000,
            "w" | "week" | "weeks" => 604_800_000,
            _ => return None,
        };
        // To `date` and systemd, "+10m" is in the future.
        total += number.trim().parse::<f64>().ok().filter(|_| !number.contains(['+', '-']))?
            * f64::from(unit_ms);
        rest = after;
    }
    (!text.is_empty()).then_some(total as i64)
}

/// Parses `[DAY] CLOCK [am|pm] [ZONE] [YEAR]`, in lower case.
fn absolute(text: &str, now: Timestamp, local: Option<TimeZone>) -> Result<Timestamp, TimeError> {
    let Some(colon) = text.find(':') else {
        return day(text, Offset::UTC.to_datetime(now).date()).and(Err(TimeError::NoTimeOfDay));
    };
    let is_digit = |at: char| at.is_ascii_digit();
    let (date, rest) = text.split_at(text[..colon].trim_end_matches(is_digit).len());
    let is_clock = |at: char| is_digit(at) || matches!(at, ':' | '.' | ',');
    let (clock, rest) = rest.split_at(rest.find(|at| !is_clock(at)).unwrap_or(rest.len()));
    // "10:00-11:00" may be a range, unless it is in ISO 8601.
    if rest.starts_with('-') && clock.matches(':').count() == 1 && !date.ends_with('t') {
        return Err(TimeError::Syntax);
    }
    let mut words: Vec<&str> = rest.split_whitespace().collect();
    let half = matches!(words[..], ["am" | "pm", ..]).then(|| words.remove(0));
    let clock = time_of_day(clock, half).ok_or(TimeError::Syntax)?;
    let year = words.iter().position(|word| is_year(word)).map_or("", |at| words.remove(at));
    let (zone, abbreviation) = match words[..] {
        [] => (local.ok_or(TimeError::NoLocalZone)?, None),
        _ if let Some(offset) = explicit_offset(&words) => (TimeZone::fixed(offset), None),
        [name] if name.contains('/') => {
            let zone = TimeZone::get(name).ok().filter(|zone| !zone.is_unknown());
            (zone.ok_or(TimeError::UnknownZone)?, None)
        }
        [name] if is_abbreviation(name) => (local.ok_or(TimeError::ZoneName)?, Some(name)),
        _ => return Err(TimeError::Syntax),
    };
    let date = format!("{} {year}", date.strip_suffix('t').unwrap_or(date));
    instant(day(&date, zone.to_datetime(now).date())?.to_datetime(clock), &zone, abbreviation)
}

/// The one instant at which a zone's clocks showed `time`. An abbreviation must be the zone's own
/// at that instant: elsewhere it may mean another offset.
fn instant(
    time: DateTime,
    zone: &TimeZone,
    abbreviation: Option<&str>,
) -> Result<Timestamp, TimeError> {
    let offsets = match zone.to_ambiguous_timestamp(time).offset() {
        AmbiguousOffset::Unambiguous { offset } => vec![offset],
        AmbiguousOffset::Fold { before, after } => vec![before, after],
        AmbiguousOffset::Gap { .. } => return Err(TimeError::Skipped),
    };
    let mut instants = Vec::new();
    for offset in offsets {
        let instant = offset.to_timestamp(time).map_err(|_| TimeError::Syntax)?;
        let info = zone.to_offset_info(instant);
        if abbreviation.is_none_or(|name| name.eq_ignore_ascii_case(info.abbreviation())) {
            instants.push(instant);
        }
    }
    let written = |at: Timestamp| at.display_with_offset(zone.to_offset(at)).to_string();
    match instants[..] {
        [instant] => Ok(instant),
        [one, other] => Err(TimeError::Repeated(written(one), written(other))),
        _ => Err(TimeError::ZoneName),
    }
}

/// Parses `9:30` or `14:05:06.25`. `half` is `am` or `pm`.
fn time_of_day(clock: &str, half: Option<&str>) -> Option<Time> {
    let (hour, rest) = clock.split_once(':').filter(|(hour, _)| hour.len() <= 2)?;
    let hour = match (hour.parse::<u8>().ok()?, half) {
        (hour, None) => hour,
        (hour @ 1..=12, Some(half)) => hour % 12 + if half == "pm" { 12 } else { 0 },
        _ => return None,
    };
    format!("{hour:02}:{rest}").parse().ok()
}

/// Parses `utc`, `+02:00`, `utc+2`, `gmt -7`, or an offset and its name as Go prints them.
fn explicit_offset(words: &[&str]) -> Option<Offset> {
    match *words {
        ["z" | "utc" | "gmt"] => Some(Offset::UTC),
        ["utc" | "gmt", number] => offset(number),
        [word] => offset(word.strip_prefix("utc").or(word.strip_prefix("gmt")).unwrap_or(word)),
        [number, name] => offset(number).filter(|offset| {
            explicit_offset(&[name]).map_or(is_abbreviation(name), |named| named == *offset)
        }),
        _ => None,
    }
}

/// Parses `+2`, `+02`, `+0200` or `+02:00`.
fn offset(text: &str) -> Option<Offset> {
    let digits = text.strip_prefix(['+', '-'])?;
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    let number = |text: &str, max: i32| {
        text.parse::<i32>()
            .ok()
            .filter(|number| is_number(text) && text.len() <= 2 && *number <= max)
    };
    let seconds =
        number(hours, 14)? * 3600 + number(minutes, 59).filter(|_| minutes.len() == 2)? * 60;
    Offset::from_seconds(if text.starts_with('-') { -seconds } else { seconds }).ok()
}

fn is_abbreviation(word: &str) -> bool {
    let is_usual = (3..=4).contains(&word.len()) && word.ends_with('t');
    (is_usual || matches!(word, "msk" | "wib" | "wita"))
        && word.bytes().all(|byte| byte.is_ascii_alphabetic())
        && !matches!(word, "sat" | "oct" | "last" | "next")
}

fn is_number(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_year(word: &str) -> bool {
    word.len() == 4 && is_number(word)
}

/// Days since Monday.
fn weekday(word: &str) -> Option<i8> {
    (0..).zip(WEEKDAYS).find(|(_, name)| word == *name || word == &name[..3]).map(|(day, _)| day)
}

fn day(text: &str, today: Date) -> Result<Date, TimeError> {
    let words: Vec<&str> = text.split([' ', ',']).filter(|word| !word.is_empty()).collect();
    let days_since = |day: i8| (today.weekday().to_monday_zero_offset() - day + 6) % 7 + 1;
    let days_ago = match words[..] {
        [] | ["today"] => 0,
        ["yesterday"] => 1,
        ["last", name] => days_since(weekday(name).ok_or(TimeError::Syntax)?),
        [name] if let Some(day) = weekday(name) => {
            Some(days_since(day)).filter(|days| *days < 7).ok_or(TimeError::SameWeekday)?
        }
        [name, ref rest @ ..] if let Some(day) = weekday(name) => {
            let date = calendar_date(rest)?;
            let is_right = date.weekday().to_monday_zero_offset() == day;
            return if is_right { Ok(date) } else { Err(TimeError::WrongWeekday) };
        }
        _ => return calendar_date(&words),
    };
    today.checked_sub(days_ago.days()).map_err(|_| TimeError::Syntax)
}

/// Parses `2026-03-31`, `mar 31 2026` or `31 march 2026`.
fn calendar_date(words: &[&str]) -> Result<Date, TimeError> {
    let date = match *words {
        [word] => match word.split(['-', '/', '.']).collect::<Vec<_>>()[..] {
            [year, month, day] if is_year(year) => {
                Date::strptime("%Y-%m-%d", format!("{year}-{month}-{day}")).ok()
            }
            [_, _, _] => return Err(TimeError::DateOrder),
            _ => None,
        },
        [_, _, year] if is_year(year) => ["%b/%d/%Y", "%d/%b/%Y", "%B/%d/%Y", "%d/%B/%Y"]
            .iter()
            .find_map(|format| Date::strptime(format, words.join("/")).ok()),
        _ => None,
    };
    date.ok_or(TimeError::Syntax)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It is a Thursday, two hours east of UTC.
    fn parse(text: &str) -> Result<String, TimeError> {
        let now = "2026-04-02T12:00:00+02:00".parse().expect("valid");
        let zone = jiff::tz::TimeZoneDatabase::bundled().get("Europe/Berlin");
        parse_at(text, now, zone.ok()).map(format_time)
    }

    #[test]
    fn the_output_of_common_tools_is_understood() {
        for text in [
            "Tue Mar 31 14:05:06 CEST 2026",
            "Tue Mar 31 12:05:06 PM UTC 2026",
            "Tue 31 Mar 2026 02:05:06 PM CEST",
            "Tue 31 Mar 15:05:06 +03 2026",
            "2026-03-31T14:05:06,000000000+02:00",
            "Tue 2026-03-31 14:05:06 CEST",
            "Tue 2026-03-31 12:05:06 UTC; 1 day 21h ago",
            "Tue, 31 Mar 2026 17:35:06 +0530",
            "Tue Mar 31 05:05:06 2026 -0700",
            "2026-03-31 12:05:06 +0000 UTC",
            "2026-03-31 14:05:06 UTC +02:00",
            "2026-03-31 5:05:06 GMT-7",
            "March 31, 2026 8:05:06 America/New_York",
        ] {
            assert_eq!(parse(text), Ok("2026-03-31T12:05:06.000Z".into()), "{text}");
        }
    }

    #[test]
    fn a_repeated_hour_needs_its_offset_or_abbreviation() {
        let [summer, winter] = ["+02", "+01"].map(|hours| format!("2025-10-26T02:30:00{hours}:00"));
        assert_eq!(parse("2025-10-26 02:30 CEST"), Ok("2025-10-26T00:30:00.000Z".into()));
        assert_eq!(parse("2025-10-26 02:30 CET"), Ok("2025-10-26T01:30:00.000Z".into()));
        assert_eq!(parse("2025-10-26 02:30"), Err(TimeError::Repeated(summer, winter)));
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        for (text, expected) in [
            ("2026-03-31T14:05:06Z", "03-31T14:05:06.000"),
            ("2026-03-31t14:05:06.25+01:00", "03-31T13:05:06.250"),
            ("2026-03-31 14:05:06", "03-31T12:05:06.000"),
            (" 2026/03/31  14:05 UTC", "03-31T14:05:00.000"),
            ("2026-03-31 14:05:06 -0700 MST", "03-31T21:05:06.000"),
            ("2026-03-31 14:05:06+03", "03-31T11:05:06.000"),
            ("9:30", "04-02T07:30:00.000"),
            ("yesterday 23:59", "04-01T21:59:00.000"),
            ("last Tuesday 14:05", "03-31T12:05:00.000"),
            ("last thursday 11:00", "03-26T10:00:00.000"),
            ("fri 11:00", "03-27T10:00:00.000"),
            ("12:05am", "04-01T22:05:00.000"),
            ("10m ago", "04-02T09:50:00.000"),
            ("1h30m", "04-02T08:30:00.000"),
            ("2 days 1 hour ago", "03-31T09:00:00.000"),
            ("@1775123999.5", "04-02T09:59:59.500"),
        ] {
            assert_eq!(parse(text), Ok(format!("2026-{expected}Z")), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_time_is_refused_with_the_reason() {
        for (text, expected) in [
            ("2026-03-31", TimeError::NoTimeOfDay),
            ("last tuesday", TimeError::NoTimeOfDay),
            ("03/04/2026 10:00", TimeError::DateOrder),
            ("2026-03-31 10:00 CST", TimeError::ZoneName),
            ("1775123999", TimeError::Number),
            ("12:01", TimeError::Future("2026-04-02T10:00:00.000Z".into())),
            ("2026-02-30 10:00", TimeError::Syntax),
            ("14:05 am", TimeError::Syntax),
            ("thursday 11:00", TimeError::SameWeekday),
            ("Mon 2026-03-31 10:00", TimeError::WrongWeekday),
            ("2026-03-29 02:30", TimeError::Skipped),
            ("2026-03-31 10:00 CET", TimeError::ZoneName),
            ("9:00 Europe/Berln", TimeError::UnknownZone),
            ("9:00 UTC yesterday", TimeError::Syntax),
            ("9:00 +02:00 pm", TimeError::Syntax),
            ("9:00 +02:00 sat", TimeError::Syntax),
            ("9:00 +02:00 UTC", TimeError::Syntax),
            ("9:00 +02:00:30", TimeError::Syntax),
            ("9:00 +5.5", TimeError::Syntax),
            ("9:00 2025", TimeError::Syntax),
            ("2026-03-31+02:00", TimeError::Syntax),
            ("2026-03-31-07:00", TimeError::Syntax),
            ("+10m", TimeError::Syntax),
            ("yesterday 10:00-11:00", TimeError::Syntax),
            ("1M ago", TimeError::Syntax),
            ("1 month ago", TimeError::Syntax),
            ("é:é", TimeError::Syntax),
        ] {
            assert_eq!(parse(text), Err(expected), "{text}");
        }
    }
}
