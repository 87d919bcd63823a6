//! Reads when a certificate ends (`notAfter` in RFC 5280, section 4.1), which rustls does not tell.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// Returns the end of a certificate in DER, or `None` if it cannot be read.
pub(super) fn end_date(mut certificate: &[u8]) -> Option<SystemTime> {
    let (SEQUENCE, mut signed) = take(&mut certificate)? else { return None };
    let (SEQUENCE, mut fields) = take(&mut signed)? else { return None };
    // The version is optional. The serial number, the algorithm and the issuer follow.
    for _ in 0..if fields.first() == Some(&VERSION) { 4 } else { 3 } {
        take(&mut fields)?;
    }
    let (SEQUENCE, mut validity) = take(&mut fields)? else { return None };
    take(&mut validity)?;
    let (tag, text) = take(&mut validity)?;
    parse_time(tag, text)
}

/// Takes the tag and the value of the next element.
fn take<'a>(rest: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let &[tag, first] = rest.split_off(..2)? else { return None };
    let length = match usize::from(first) {
        short @ ..=0x7f => short,
        long @ 0x81..=0x83 => {
            let digits = rest.split_off(..long - 0x80)?;
            digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit))
        }
        _ => return None,
    };
    Some((tag, rest.split_off(..length)?))
}

/// Parses `YYMMDDHHMMSSZ`, or the same with a whole year. Times before 1970 count as 1970.
fn parse_time(tag: u8, text: &[u8]) -> Option<SystemTime> {
    let digits = text.strip_suffix(b"Z")?.iter().map(|digit| char::from(*digit).to_digit(10));
    let digits = digits.map(|digit| digit.map(u64::from)).collect::<Option<Vec<_>>>()?;
    let (pairs, []) = digits.as_chunks() else { return None };
    let numbers = Vec::from_iter(pairs.iter().map(|[tens, ones]| tens * 10 + ones));
    let (year, rest) = match (tag, &numbers[..]) {
        (UTC_TIME, [year, rest @ ..]) => (year + if *year < 50 { 2000 } else { 1900 }, rest),
        (GENERALIZED_TIME, [century, year, rest @ ..]) => (century * 100 + year, rest),
        _ => return None,
    };
    let &[month @ 1..=12, day @ 1..=31, hour @ ..24, minute @ ..60, second @ ..60] = rest else {
        return None;
    };
    let days = day_number(year.max(1), month, day).saturating_sub(day_number(1970, 1, 1));
    UNIX_EPOCH.checked_add(Duration::from_secs(((days * 24 + hour) * 60 + minute) * 60 + second))
}

/// Counts days in years that begin in March, so that a leap day comes last.
fn day_number(year: u64, month: u64, day: u64) -> u64 {
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day
}

#[cfg(test)]
mod tests {
    use super::*;
    use httpdate::fmt_http_date;
    use proptest::{prelude::*, test_runner::RngSeed};
    use rustls::pki_types::{CertificateDer, pem::PemObject as _};

    fn certificate() -> Vec<u8> {
        CertificateDer::from_pem_slice(include_bytes!("../../testdata/tls/one.pem"))
            .unwrap()
            .to_vec()
    }

    #[test]
    fn the_end_of_a_certificate_is_read() {
        let end = fmt_http_date(end_date(&certificate()).unwrap());
        assert_eq!(end, "Tue, 29 Oct 2126 06:11:38 GMT");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..Default::default() })]

        #[test]
        fn both_forms_of_a_time_agree_with_another_calendar(seconds in 0..5_000_000_000_u64) {
            let time = UNIX_EPOCH + Duration::from_secs(seconds);
            let date = fmt_http_date(time).replace(':', "");
            let words = Vec::from_iter(date.split(' '));
            let month = "JanFebMarAprMayJunJulAugSepOctNovDec".find(words[2]).unwrap() / 3 + 1;
            let text = format!("{}{month:02}{}{}Z", words[3], words[1], words[4]);
            prop_assert_eq!(parse_time(GENERALIZED_TIME, text.as_bytes()), Some(time));
            let is_same = parse_time(UTC_TIME, &text.as_bytes()[2..]) == Some(time);
            prop_assert_eq!(is_same, words[3] < "2050");
        }

        #[test]
        fn damage_causes_no_panic_and_a_fragment_has_no_end(at in 0..200_usize, byte: u8) {
            let mut bytes = certificate();
            prop_assert_eq!(end_date(&bytes[..at]), None);
            bytes[at] = byte;
            end_date(&bytes);
        }
    }
}
