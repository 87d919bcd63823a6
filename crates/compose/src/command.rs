//! Splits a command into words, as Docker Compose does.

const REFUSAL: &str = "no shell reads it, but it has an open quote, or one of | & ; < > outside \
    quotes; write it as a list, such as [sh, -c, '..']";

/// An error quotes no part of the command. Docker would drop all that follows an operator.
pub(crate) fn split(text: &str) -> Result<Vec<String>, &'static str> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    // What ends the quote or the substitution that is open. A substitution stays as it is written.
    let mut closer = None;
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        let kept = match (closer, next) {
            (Some(open), _) if next == open => {
                closer = None;
                "`)".contains(next).then_some(next)
            }
            (Some('\''), _) => Some(next),
            (_, '\\') => Some(match rest.next().ok_or(REFUSAL)? {
                'n' => '\n',
                't' => '\t',
                escaped => escaped,
            }),
            (None, '\'' | '"' | '`') => {
                closer = Some(next);
                (next == '`').then_some(next)
            }
            (None, '(') if word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                closer = Some(')');
                Some(next)
            }
            (None, ' ' | '\t' | '\r' | '\n') => {
                words.extend(word.take());
                continue;
            }
            (None, '|' | '&' | ';' | '<' | '>') => return Err(REFUSAL),
            _ => Some(next),
        };
        word.get_or_insert_default().extend(kept);
    }
    words.extend(word);
    if closer.is_some() { Err(REFUSAL) } else { Ok(words) }
}
