use super::*;
use crate::fixtures::variables as parse;
use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};

#[test]
fn values_are_read_as_people_write_them() {
    for (line, value) in [
        ("A=b c", "b c"),
        ("\u{feff}# note\r\n\r\n  export A = b \r\n", "b"),
        ("A=b # note", "b"),
        ("A= # note", ""),
        ("A=#fff", "#fff"),
        ("A=x=$2a$10$b#c'\\n", "x=$2a$10$b#c'\\n"),
        ("A='${b} # \"c\\n' # note", "${b} # \"c\\n"),
        (r#"A="a\n\"b\" \${c} \d\\""#, "a\n\"b\" ${c} \\d\\"),
        ("A=\"one\r\ntwo\"\r\n", "one\ntwo"),
        ("A=old\nA=gr\u{fc}n", "gr\u{fc}n"),
    ] {
        let expected = BTreeMap::from([("A".to_owned(), value.to_owned())]);
        assert_eq!(parse(line).unwrap().variables, expected, "{line}");
    }
    assert_eq!(parse("b=$\"\na='1'").unwrap().text(), "a=\"1\"\nb=\"\\$\\\"\"\n");
}

#[test]
fn a_refusal_names_the_line_and_does_not_quote_it() {
    let lines: [(&[u8], &str); 10] = [
        (b"s3cret", "NAME=VALUE"),
        (b"my s3cret=1", "a name"),
        (b"=s3cret", "a name"),
        (b"QUORATE_SEED=s3cret", "reserved"),
        (b"A='s3cret\nB=1", "never closed"),
        (b"A=\"s3cret\" more", "closing quote"),
        (b"A=${s3cret}", "not expanded"),
        (b"A=\"${s3cret}\"", "not expanded"),
        (b"A=s3cret\x07", "control"),
        (b"A=s3cret\xe9", "UTF-8"),
    ];
    for (line, cause) in lines {
        let reason = parse([b"B='1\r\n2'\r\n", line].concat()).unwrap_err().to_string();
        assert!(reason.contains("line 3: ") && reason.contains(cause), "{reason}");
        assert!(!reason.contains("s3cret"), "{reason}");
    }
    assert_eq!(parse(b"\xff\xfeA\0=\0"), parse("A="));
    assert!(parse(b"A\0=\0").unwrap_err().to_string().contains("UTF-16"));
    for (bytes, limit) in [(TEXT_BYTES_MAX, "KiB"), (FILE_BYTES_MAX, "MiB")] {
        assert!(parse(format!("A={}", "x".repeat(bytes))).unwrap_err().to_string().contains(limit));
    }
}

const PIECES: &[&str] = &[
    "\nA=",
    "\nB=",
    "\nexport C=",
    "x",
    " ",
    "\t",
    "#",
    "'",
    "\"",
    "\\",
    "n",
    "r",
    "$",
    "{",
    "\n",
    "=",
    "\u{e9}",
];

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..Default::default() })]

    #[test]
    fn the_canonical_text_and_other_line_endings_give_the_same_variables(
        pieces in vec(select(PIECES), 0..10),
    ) {
        let text = format!("A={}", pieces.concat());
        let parsed = parse(&text);
        prop_assert_eq!(&parse(format!("\u{feff}{}", text.replace('\n', "\r\n"))), &parsed);
        if let Ok(file) = parsed {
            prop_assert_eq!(parse(file.text()), Ok(file));
        }
    }
}

#[test]
fn references_and_names_that_a_shell_drops_get_a_warning_without_their_value() {
    let text = "A=$SECRET/a\nB=\"x$$y\"\nC='$SECRET'\nD=\"\\$SECRET\"\nE=5$ # $A\nf.g=SECRET\n";
    let file = EnvFile::parse(text.as_bytes(), Path::new("a")).unwrap();
    let doubts = file.doubts(true);
    let names = ["in A ", "in B ", "drop f.g;"];
    assert_eq!(doubts.len(), names.len(), "{doubts:?}");
    for (doubt, name) in doubts.iter().zip(names) {
        assert!(doubt.contains(name) && !doubt.contains("SECRET"), "{doubt}");
    }
    assert_eq!(file.doubts(false), doubts[..2]);
}
