//! Splits a command into words, with a shell's quotes but without its other features.

const OPERATORS: &str = "|&;<>$`";

/// Returns the words of a command, or says why it needs a shell.
pub fn split(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut rest = text.chars().peekable();
    while let Some(next) = rest.next() {
        match (quote, next) {
            (Some(open), _) if next == open => quote = None,
            (None, '\'' | '"') => {
                quote = Some(next);
                word.get_or_insert_default();
            }
            (None, _) if next.is_ascii_whitespace() => words.extend(word.take()),
            (None, _) if OPERATORS.contains(next) => {
                return Err(format!(
                    "no shell reads an image's --run, but it has `{next}`; quote that, or use \
                     \"sh -c '..'\""
                ));
            }
            (None | Some('"'), '\\') => {
                let escaped = rest.next_if(|after| quote.is_none() || "\"\\$`".contains(*after));
                word.get_or_insert_default().push(escaped.unwrap_or(next));
            }
            _ => word.get_or_insert_default().push(next),
        }
    }
    if quote.is_some() {
        return Err("a quote in --run is never closed".to_owned());
    }
    words.extend(word);
    Ok(words)
}
