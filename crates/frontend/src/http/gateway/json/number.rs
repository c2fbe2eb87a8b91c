//! Parses integers in any JSON number notation (RFC 8259, section 6), exactly: a float cannot hold
//! every 64-bit integer.

use super::scan::first_value_end;

/// 64-bit integers are less than ten to this power. etcd also rejects larger exponents, unless the
/// number is zero.
const POWER_MAX: u32 = 20;

/// Evaluates a well-formed JSON number if it is an integer: `100`, `1e2` and `100.0` are equal.
pub fn parse_integer(number: &str) -> Option<i128> {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let point = mantissa.find('.').unwrap_or(mantissa.len());
    let exponent = exponent.parse::<i64>().ok().filter(|exponent| *exponent <= POWER_MAX.into());
    // The value is the sum of the nonzero digits, each times the power of ten of its place. One
    // negative power makes it a fraction.
    let nonzero = mantissa.bytes().enumerate().filter(|(_, byte)| matches!(byte, b'1'..=b'9'));
    let terms = nonzero.map(|(at, digit)| {
        let place = point as i64 - at as i64 - i64::from(at < point);
        let power = u32::try_from(place.checked_add(exponent?)?).ok()?;
        (power < POWER_MAX).then(|| i128::from(digit - b'0') * 10_i128.pow(power))
    });
    let sum = terms.sum::<Option<i128>>()?;
    Some(if number.starts_with('-') { -sum } else { sum })
}

/// Parses an integer from a JSON string, the usual encoding of 64-bit integers.
pub fn parse_quoted_integer(text: &str) -> Option<i128> {
    let is_number = matches!(text.as_bytes(), [b'-' | b'0'..=b'9', ..])
        && first_value_end(text.as_bytes()).is_ok_and(|end| end == Some(text.len()));
    if is_number { parse_integer(text) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_parse_in_any_notation() {
        for (text, number) in [
            ("0", Some(0)),
            ("-0", Some(0)),
            ("-17", Some(-17)),
            ("1e3", Some(1000)),
            ("1.50e1", Some(15)),
            ("0.5e+1", Some(5)),
            ("100e-2", Some(1)),
            ("18446744073709551615", Some(u64::MAX.into())),
            ("0e99999999999999999999", Some(0)),
            ("0.01e21", None),
            ("0.1e-9223372036854775808", None),
            ("1.5", None),
            ("15e-1", None),
            ("1e-1", None),
            ("1e20", None),
            ("1e99999999999", None),
        ] {
            assert_eq!(
                (parse_integer(text), parse_quoted_integer(text)),
                (number, number),
                "{text}"
            );
        }
    }

    #[test]
    fn malformed_quoted_numbers_are_rejected() {
        for text in ["5 6", "5,x", " 5", "5 ", "5x", "05", "", "-", "true", "1e"] {
            assert_eq!(parse_quoted_integer(text), None, "{text:?}");
        }
    }
}
