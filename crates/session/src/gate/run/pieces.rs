//! Splits a batch at the statements that control its transaction, which no guard can enclose.

use crate::gate::{
    sql::{
        Script, SqlForm,
        lexer::{TokenKind, tokenize},
    },
    vote::operation::{Action, Batch},
};

/// The most pieces of one batch. Each repeats the length of the text before it.
const PIECES_MAX: usize = 16;

/// Consecutive actions of a batch that either all control the transaction, or none.
pub(crate) struct Piece {
    pub(crate) batch: Batch,
    /// Whether it continues the simple query of the piece before it.
    pub(crate) continues_query: bool,
}

/// Whether PostgreSQL may run a function for an action. Converting a parameter can run one too.
fn may_run_code(action: &Action) -> bool {
    use SqlForm::{Begin, Commit, Rollback, Savepoint, Session, Show};
    let has_code = |script: &Script| {
        let mut forms = script.statements.iter().map(|it| it.form);
        forms.any(|it| !matches!(it, Begin | Commit | Rollback | Savepoint | Session | Show))
    };
    match action {
        Action::Query(sql) | Action::Prepare(sql) => has_code(&sql.script),
        Action::Bind { sql, values, .. } => !values.is_empty() || has_code(&sql.script),
        Action::Execute { script, .. } => has_code(script),
        Action::Copy { .. } => true,
        Action::Describe(_) | Action::Close(_) | Action::Define(_) => false,
        Action::Fail | Action::Sync => false,
    }
}

/// Whether a batch has anything but control statements without parameters.
pub(crate) fn needs_guard(batch: &Batch) -> bool {
    batch.0.iter().any(may_run_code)
}

/// Whether a text begins or ends a transaction or savepoint, sets or shows its modes, or
/// cannot run inside one.
fn is_boundary(script: &Script) -> bool {
    use SqlForm::{Begin, Commit, Rollback, Savepoint, Session, Show};
    script.has_form(&[Begin, Commit, Rollback, Savepoint])
        || script.sets_modes
        || script.has_form(&[Session, Show]) && script.has(&["transaction_read_only", "discard"])
}

/// Whether an action belongs outside of a guard. `None` means that it can run anywhere.
fn is_outside(action: &Action) -> Option<bool> {
    match action {
        _ if may_run_code(action) => Some(false),
        Action::Query(sql) | Action::Bind { sql, .. } => Some(is_boundary(&sql.script)),
        Action::Execute { script, .. } => Some(is_boundary(script)),
        _ => None,
    }
}

/// Whether a piece has to run outside of a guard.
pub(crate) fn controls_transaction(piece: &Batch) -> bool {
    piece.0.iter().any(|it| is_outside(it) == Some(true))
}

/// Splits a simple query. Blanks replace the earlier statements, so errors keep their positions.
fn split_query(text: &str) -> Option<Vec<Action>> {
    let semicolons = tokenize(text).into_iter().filter(|it| it.kind == TokenKind::Symbol(b';'));
    let (mut cuts, mut start, mut was_boundary) = (vec![0], 0, None);
    for end in semicolons.map(|it| it.end).chain([text.len()]) {
        let script = Script::parse(&text[start..end]);
        let is_boundary = is_boundary(&script);
        if !script.statements.is_empty() && was_boundary.replace(is_boundary) == Some(!is_boundary)
        {
            cuts.push(start);
        }
        start = end;
    }
    cuts.push(text.len());
    let query = |range: &[usize]| {
        let blanks = " ".repeat(text[..range[0]].chars().count());
        Batch::query(&(blanks + &text[range[0]..range[1]])).0
    };
    (cuts.len() <= PIECES_MAX + 1).then(|| cuts.windows(2).flat_map(query).collect())
}

/// Returns the pieces of a batch, or `None` if its statements are unknown or it has too many.
pub(crate) fn split(batch: &Batch) -> Option<Vec<Piece>> {
    if batch.has_form(&[SqlForm::Ambiguous]) {
        return None;
    }
    if !needs_guard(batch) {
        return Some(vec![Piece { batch: batch.clone(), continues_query: false }]);
    }
    let (mut pieces, mut was_outside) = (Vec::<Piece>::new(), None);
    for action in &batch.0 {
        let actions = match action {
            Action::Query(sql) if is_boundary(&sql.script) => split_query(&sql.text)?,
            _ => vec![action.clone()],
        };
        for (index, action) in actions.into_iter().enumerate() {
            let is_new = is_outside(&action).is_some_and(|it| was_outside.replace(it) == Some(!it));
            match pieces.last_mut().filter(|_| !is_new && index == 0) {
                Some(piece) => piece.batch.0.push(action),
                None => {
                    pieces.push(Piece { batch: Batch(vec![action]), continues_query: index > 0 })
                }
            }
        }
    }
    (pieces.len() <= PIECES_MAX).then_some(pieces)
}

/// Whether running the pieces one by one equals running the batch. Otherwise, statements that share
/// an implicit transaction may get separate ones.
pub(crate) fn splits_exactly(batch: &Batch) -> bool {
    match split(batch).as_deref() {
        Some([_]) => true,
        Some([first, _]) => first.batch.forms() == [SqlForm::Begin],
        _ => false,
    }
}
