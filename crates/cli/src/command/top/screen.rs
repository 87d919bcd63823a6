//! Sets up the terminal, draws on it and restores it.

use super::{
    board::ClusterSnapshot,
    frame::{Style, render},
};
use crate::Failure;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::{
    fmt::Write as _,
    io::{IsTerminal as _, Read as _, Write as _, stdin, stdout},
    thread,
};
use tokio::sync::mpsc::UnboundedSender;

/// Switches to the alternate screen and hides the cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
/// Shows the cursor and switches back to the normal screen.
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";

/// The terminal in full-screen mode. Dropping it restores the terminal, also during a panic.
pub(super) struct Screen {
    /// The input mode to restore.
    saved_mode: Option<Termios>,
    colours: bool,
}

/// Whether the key is q or Ctrl-C. In this input mode, Ctrl-C is a key and not a signal.
pub(super) fn is_quit_key(key: u8) -> bool {
    matches!(key, b'q' | b'Q' | 3)
}

impl Screen {
    /// Enters full-screen mode, and sends each pressed key to `keys`.
    pub(super) fn enter(keys: &UnboundedSender<u8>) -> Result<Self, Failure> {
        let failed = |error| Failure::failed("terminal", format_args!("the terminal: {error}"));
        let saved_mode = match stdin().is_terminal() {
            true => Some(tcgetattr(stdin()).map_err(failed)?),
            false => None,
        };
        if let Some(saved_mode) = &saved_mode {
            let mut raw = saved_mode.clone();
            raw.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
            tcsetattr(stdin(), OptionalActions::Now, &raw).map_err(failed)?;
            spawn_key_reader(keys.clone());
        }
        let colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        write(ENTER);
        Ok(Self { saved_mode, colours })
    }

    /// Draws a snapshot over the previous one.
    pub(super) fn draw(&self, snapshot: &ClusterSnapshot) {
        let (width, height) = size();
        let mut text = "\x1b[H".to_owned();
        let lines = render(snapshot, width, height);
        let last = lines.len().saturating_sub(1);
        for (index, line) in lines.iter().enumerate() {
            let style = match line.style {
                _ if !self.colours => "",
                Style::Plain => "",
                Style::Heading => "\x1b[1m",
                Style::Alarm => "\x1b[31m",
            };
            let reset = if style.is_empty() { "" } else { "\x1b[0m" };
            let end = if index == last { "" } else { "\r\n" };
            let _ = write!(text, "{style}{}{reset}\x1b[K{end}", line.text);
        }
        text.push_str("\x1b[J");
        write(&text);
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        write(LEAVE);
        if let Some(saved_mode) = &self.saved_mode {
            let _ = tcsetattr(stdin(), OptionalActions::Now, saved_mode);
        }
    }
}

/// Reads keys on a thread that runs until the process exits, because a read cannot be cancelled.
fn spawn_key_reader(keys: UnboundedSender<u8>) {
    thread::spawn(move || {
        let mut key = [0; 1];
        while let Ok(1) = stdin().read(&mut key) {
            if keys.send(key[0]).is_err() {
                return;
            }
        }
    });
}

/// Returns the terminal's columns and rows, or 80 by 24 if they are unknown.
fn size() -> (usize, usize) {
    match tcgetwinsize(stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
            (usize::from(size.ws_col), usize::from(size.ws_row))
        }
        _ => (80, 24),
    }
}

/// Ignores errors: a closed terminal sends SIGHUP, which stops the command.
fn write(text: &str) {
    let mut out = stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}
