//! Times as people type them. One that could mean two instants is refused with the reason.

use chrono::{
    DateTime, Datelike, Days, LocalResult, NaiveDate, NaiveTime, SecondsFormat, TimeZone, Utc,
    Weekday,
};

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
             such as +01:00, or UTC"
    )]
    ZoneName,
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
    DateTime::from_timestamp_millis(time_ms).map_or_else(
        || format!("@{}", time_ms / 1000),
        |time| time.to_rfc3339_opts(SecondsFormat::Millis, true),
    )
}

/// The current time in Unix milliseconds.
pub fn now_ms() -> i64 {
    Utc::now().timestamp_millis().max(0)
}

/// Parses a time in the past into Unix milliseconds. `now` also gives the local zone.
///
/// # Errors
/// It is invalid, ambiguous or in the future.
pub fn parse_time<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<i64, TimeError> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
    let now_ms = now.timestamp_millis();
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
        absolute(&text, now)?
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
        total +=
            number.trim().parse::<f64>().ok().filter(|count| *count >= 0.0)? * f64::from(unit_ms);
        rest = after;
    }
    (!text.is_empty()).then_some(total as i64)
}

/// Parses `[DAY] CLOCK [ZONE]`, in lower case.
fn absolute<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<i64, TimeError> {
    let Some(colon) = text.find(':') else {
        return day(text, now.date_naive()).and(Err(TimeError::NoTimeOfDay));
    };
    let hour = text[..colon].trim_end_matches(|at: char| at.is_ascii_digit()).len();
    let (date, rest) = text.split_at(hour);
    let is_clock = |at: char| at.is_ascii_digit() || matches!(at, ':' | '.');
    let (clock, zone) = rest.split_at(rest.find(|at| !is_clock(at)).unwrap_or(rest.len()));
    let clock = NaiveTime::parse_from_str(clock, "%H:%M:%S%.f")
        .or_else(|_| NaiveTime::parse_from_str(clock, "%H:%M"))
        .map_err(|_| TimeError::Syntax)?;
    let date = date.strip_suffix('t').unwrap_or(date).trim();
    let Some(offset) = offset(zone.trim())? else {
        let local = day(date, now.date_naive())?.and_time(clock);
        let written = |time: DateTime<Zone>| time.fixed_offset().to_rfc3339();
        return match now.timezone().from_local_datetime(&local) {
            LocalResult::Single(time) => Ok(time.timestamp_millis()),
            LocalResult::Ambiguous(one, other) => {
                Err(TimeError::Repeated(written(one), written(other)))
            }
            LocalResult::None => Err(TimeError::Skipped),
        };
    };
    let time = day(date, now.with_timezone(&offset).date_naive())?.and_time(clock);
    let time = offset.from_local_datetime(&time).single().ok_or(TimeError::Syntax)?;
    Ok(time.timestamp_millis())
}

/// Parses a zone; `None` for local time. Go prints both the offset and the name.
fn offset(zone: &str) -> Result<Option<chrono::FixedOffset>, TimeError> {
    let offset = match zone.split(' ').next().unwrap_or_default() {
        "" => return Ok(None),
        "z" | "utc" | "gmt" => "+00:00".into(),
        "am" | "pm" => return Err(TimeError::Syntax),
        name if name.chars().all(char::is_alphabetic) => return Err(TimeError::ZoneName),
        hours if hours.len() == 3 => format!("{hours}:00"),
        offset => offset.to_owned(),
    };
    offset.parse().map(Some).map_err(|_| TimeError::Syntax)
}

fn day(text: &str, today: NaiveDate) -> Result<NaiveDate, TimeError> {
    let days_ago = match text {
        "" | "today" => 0,
        "yesterday" => 1,
        _ => match text.trim_start_matches("last ").parse::<Weekday>() {
            Ok(weekday) => (today.weekday().days_since(weekday) + 6) % 7 + 1,
            Err(_) => {
                let parts: Vec<&str> = text.split(['-', '/', '.']).collect();
                return match parts[..] {
                    [year, _, _] if year.len() == 4 => {
                        parts.join("-").parse().map_err(|_| TimeError::Syntax)
                    }
                    [_, _, _] => Err(TimeError::DateOrder),
                    _ => Err(TimeError::Syntax),
                };
            }
        },
    };
    today.checked_sub_days(Days::new(days_ago.into())).ok_or(TimeError::Syntax)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It is a Thursday, two hours east of UTC.
    fn parse(text: &str) -> Result<String, TimeError> {
        let now = DateTime::parse_from_rfc3339("2026-04-02T12:00:00+02:00").expect("valid");
        parse_time(text, &now).map(format_time)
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
            ("thursday 11:00", "03-26T09:00:00.000"),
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
            ("2:05 pm", TimeError::Syntax),
            ("1 month ago", TimeError::Syntax),
            ("é:é", TimeError::Syntax),
        ] {
            assert_eq!(parse(text), Err(expected), "{text}");
        }
    }
}
