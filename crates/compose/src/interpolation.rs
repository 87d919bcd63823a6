//! Replaces references to variables in a text.
//!
//! | form | result |
//! |---|---|
//! | `$A`, `${A}` | the value, or nothing |
//! | `${A-text}` | the text if `A` is unset |
//! | `${A+text}` | the text if `A` is set |
//! | `${A?text}` | an error if `A` is unset |
//! | `$$`, and any other `$` | `$` |
//!
//! With a colon before the sign, an empty variable counts as unset. A text may have references too.

const NESTING_MAX: usize = 16;

const MALFORMED: &str = "a `${` begins no valid reference; write `$$` for a dollar sign";

/// The variables of one interpolation.
pub(crate) trait Lookup {
    fn value(&mut self, name: &str) -> Result<Option<String>, String>;

    /// Notes that an unset variable has been replaced with nothing.
    fn on_unset(&mut self, name: &str);
}

/// Fails with a reason that quotes no value.
pub(crate) fn interpolate(text: &str, lookup: &mut impl Lookup) -> Result<String, String> {
    interpolate_nested(text, lookup, 0)
}

fn interpolate_nested(
    text: &str,
    lookup: &mut impl Lookup,
    depth: usize,
) -> Result<String, String> {
    if depth > NESTING_MAX {
        return Err("its references are nested more than 16 levels deep".to_owned());
    }
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        result += before;
        rest = if let Some(braced) = after.strip_prefix('{') {
            let (inner, after) = split_at_closing_brace(braced).ok_or(MALFORMED)?;
            result += &evaluate(inner, lookup, depth)?;
            after
        } else if let (name, after) = split_name(after)
            && !name.is_empty()
        {
            result += &evaluate(name, lookup, depth)?;
            after
        } else {
            result.push('$');
            after.strip_prefix('$').unwrap_or(after)
        };
    }
    Ok(result + rest)
}

fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return ("", text);
    }
    let end = text.find(|next: char| !next.is_ascii_alphanumeric() && next != '_');
    text.split_at(end.unwrap_or(text.len()))
}

/// Braces in a default, such as those of JSON, count in pairs.
fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut open = 1_usize;
    for (at, brace) in text.match_indices(['{', '}']) {
        open = if brace == "{" { open + 1 } else { open - 1 };
        if open == 0 {
            return Some((&text[..at], &text[at + 1..]));
        }
    }
    None
}

/// Returns the value of what stands between the braces.
fn evaluate(reference: &str, lookup: &mut impl Lookup, depth: usize) -> Result<String, String> {
    let (name, operation) = split_name(reference);
    if name.is_empty() {
        return Err(MALFORMED.to_owned());
    }
    let mut value = lookup.value(name)?;
    if operation.is_empty() {
        if value.is_none() {
            lookup.on_unset(name);
        }
        return Ok(value.unwrap_or_default());
    }
    value.take_if(|value| value.is_empty() && operation.starts_with(':'));
    let operation = operation.strip_prefix(':').unwrap_or(operation);
    match (operation.split_at_checked(1).ok_or(MALFORMED)?, value) {
        (("-" | "?", _), Some(value)) => Ok(value),
        (("-", text), None) | (("+", text), Some(_)) => interpolate_nested(text, lookup, depth + 1),
        (("+", _), None) => Ok(String::new()),
        (("?", _), None) => Err(format!("it needs the variable {name}; set that in .env")),
        _ => Err(MALFORMED.to_owned()),
    }
}
