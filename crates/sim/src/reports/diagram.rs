//! Draws a short part of a run as a sequence diagram. Each client and machine has a lifeline, time
//! runs downwards, each message is an arrow, and state changes appear beside the lifelines.
//!
//! The time axis is linear, except that a long idle period becomes a labelled break.

use crate::{
    reports::{
        describe::Description,
        journal::{Journal, Note, NoteKind, ReplicaState},
    },
    world::machine_id::MachineId,
};
use quorate_types::{ReplicaId, Time};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

/// Which part of a run to draw.
#[derive(Clone, Debug)]
pub struct DiagramOptions {
    /// The diagram's title.
    pub title: String,
    /// The start time.
    pub from: Time,
    /// The end time.
    pub until: Time,
    /// The largest number of messages. A broadcast counts once.
    pub messages_max: usize,
    /// Whether to draw the periodic `Status` and `Progress` messages.
    pub chatter: bool,
}

impl DiagramOptions {
    /// Selects the first 400 messages, without periodic ones.
    #[must_use]
    pub fn new(title: impl Into<String>) -> Self {
        let (from, until) = (Time::default(), Time(u64::MAX));
        Self { title: title.into(), from, until, messages_max: 400, chatter: false }
    }
}

/// The distance between two lifelines.
const COLUMN: f64 = 196.0;
/// The space for the time axis, left of the first lifeline.
const MARGIN: f64 = 150.0;
/// The space above the first event.
const TOP: f64 = 118.0;
/// The vertical length of an arrow with the median delay.
const ARROW_DROP: f64 = 74.0;
/// The height of a break in the time axis.
const GAP_MAX: f64 = 58.0;
/// The height of a line of text.
const LINE_HEIGHT: f64 = 15.0;
/// The approximate width of a letter.
const LETTER_WIDTH: f64 = 5.9;

/// The groups of messages, each with its legend, its colour and its kinds.
const GROUPS: [(&str, &str, &[&str]); 11] = [
    ("client", "#111827", &["asks", "answers"]),
    ("forwarded request", "#64748b", &["Forward"]),
    ("proposal", "#2563eb", &["PrePrepare", "SiteProposal", "Payload", "Fetch", "Decided"]),
    ("prepare", "#0891b2", &["Prepare", "Prepares", "Poll"]),
    ("commit", "#15803d", &["Commit", "Collected", "SiteAccept", "GroupRecord"]),
    ("cosignature", "#b45309", &["Cosign", "ExecProof", "Stable"]),
    ("outcome", "#a3a30a", &["Report", "OutcomeReports", "AskAnswer", "Answer", "Ready"]),
    ("read", "#0f766e", &["AskReads", "ReadReply"]),
    ("view change", "#9333ea", VIEW_CHANGE),
    ("state transfer, rejoin", "#db2777", TRANSFER),
    ("status, other", "#94a3b8", CHATTER),
];
const VIEW_CHANGE: &[&str] = &[
    "ViewChange",
    "ChangeVotes",
    "NewView",
    "HybsterViewChange",
    "HybsterNewView",
    "Ack",
    "Established",
    "ReinstateVotes",
];
const TRANSFER: &[&str] = &[
    "AskCertificate",
    "Certificate",
    "AskPage",
    "Page",
    "AskEntries",
    "Entries",
    "AskManifest",
    "NoSnapshot",
    "Manifest",
    "AskState",
    "State",
    "Greeting",
    "Approvals",
    "RejoinAsk",
    "RejoinReport",
    "RejoinOffer",
];
const CHATTER: &[&str] = &["Status", "Progress"];
const ALARM: &str = "#dc2626";

fn group_of(kind: &str) -> usize {
    GROUPS.iter().position(|(_, _, kinds)| kinds.contains(&kind)).unwrap_or(GROUPS.len() - 1)
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Lifeline {
    Client(usize),
    Machine(MachineId),
}

/// Draws a part of a run as SVG.
#[must_use]
pub fn draw(journal: &Journal, options: &DiagramOptions) -> String {
    let (notes, cut_off) = select_notes(journal, options);
    let mut drawing = Drawing::new(journal, &notes);
    for note in &notes {
        drawing.note(note);
    }
    drawing.finish(options, cut_off)
}

/// Returns the notes to draw, and whether the message limit cut them off.
fn select_notes<'a>(journal: &'a Journal, options: &DiagramOptions) -> (Vec<&'a Note>, bool) {
    let (mut notes, mut messages) = (Vec::new(), 0);
    for note in
        journal.notes.iter().filter(|note| (options.from..=options.until).contains(&note.at))
    {
        match &note.kind {
            NoteKind::Counted { .. } | NoteKind::Withheld { .. } => continue,
            NoteKind::Sent { message, .. } if !options.chatter && is_chatter(message) => continue,
            NoteKind::Sent { .. } => messages += 1,
            _ => {}
        }
        if messages > options.messages_max {
            return (notes, true);
        }
        notes.push(note);
    }
    (notes, false)
}

fn is_chatter(message: &Description) -> bool {
    CHATTER.contains(&message.kind) && !message.details.contains("suspects")
}

/// Maps times to vertical positions.
struct Axis {
    positions: BTreeMap<Time, f64>,
    breaks: Vec<(f64, Time, Time)>,
    scale: f64,
}

impl Axis {
    fn new(notes: &[&Note]) -> Self {
        let mut moments = BTreeSet::new();
        let mut latencies = Vec::new();
        for note in notes {
            moments.insert(note.at);
            if let NoteKind::Sent { to, .. } = &note.kind {
                for arrival in to.iter().flat_map(|(_, arrivals)| arrivals) {
                    moments.insert(*arrival);
                    latencies.push(arrival.since(note.at).as_secs_f64() * 1e3);
                }
            }
        }
        latencies.sort_by(f64::total_cmp);
        let median = latencies.get(latencies.len() / 2).copied().unwrap_or(1.0).max(0.05);
        let scale = ARROW_DROP / median;
        let (mut positions, mut breaks, mut y) = (BTreeMap::new(), Vec::new(), TOP);
        let mut last: Option<Time> = None;
        for moment in moments {
            if let Some(last) = last {
                let step = moment.since(last).as_secs_f64() * 1e3 * scale;
                if step > 2.0 * GAP_MAX {
                    breaks.push((y + GAP_MAX / 2.0, last, moment));
                }
                y += if step > 2.0 * GAP_MAX { GAP_MAX } else { step };
            }
            positions.insert(moment, y);
            last = Some(moment);
        }
        Self { positions, breaks, scale }
    }

    fn y(&self, at: Time) -> f64 {
        self.positions.get(&at).copied().unwrap_or(TOP)
    }

    fn end(&self) -> f64 {
        self.positions.last_key_value().map_or(TOP, |(_, y)| *y)
    }
}

struct Drawing<'a> {
    journal: &'a Journal,
    axis: Axis,
    lines: Vec<Lifeline>,
    /// The four layers, from back to front.
    background: String,
    arrows: String,
    marks: String,
    labels: String,
    /// The lowest text so far on each side of each lifeline. `true` is the right side.
    text_bottom: BTreeMap<(Lifeline, bool), f64>,
    /// The position from which each machine has been the primary, or down.
    leads: BTreeMap<MachineId, f64>,
    down: BTreeMap<MachineId, f64>,
    groups: BTreeSet<usize>,
    last: f64,
}

impl<'a> Drawing<'a> {
    fn new(journal: &'a Journal, notes: &[&Note]) -> Self {
        let clients: BTreeSet<usize> = notes
            .iter()
            .filter_map(|note| match &note.kind {
                NoteKind::Requested { client, .. } | NoteKind::Answered { client, .. } => {
                    Some(*client)
                }
                _ => None,
            })
            .collect();
        let machines = (0..u16::try_from(journal.names.len()).unwrap_or(u16::MAX)).map(MachineId);
        let lines: Vec<Lifeline> = clients
            .into_iter()
            .map(Lifeline::Client)
            .chain(machines.map(Lifeline::Machine))
            .collect();
        let axis = Axis::new(notes);
        let last = axis.end();
        let mut drawing = Self {
            journal,
            axis,
            lines,
            background: String::new(),
            arrows: String::new(),
            marks: String::new(),
            labels: String::new(),
            text_bottom: BTreeMap::new(),
            leads: BTreeMap::new(),
            down: BTreeMap::new(),
            groups: BTreeSet::new(),
            last,
        };
        drawing.restore_initial_state(notes.first().map_or(Time::default(), |note| note.at));
        drawing
    }

    /// Finds which machines lead or are down at the start of the diagram.
    fn restore_initial_state(&mut self, first: Time) {
        let mut known: BTreeMap<MachineId, Option<ReplicaState>> = BTreeMap::new();
        for note in self.journal.notes.iter().take_while(|note| note.at < first) {
            if let NoteKind::StateChanged { at, after, .. } = &note.kind {
                known.insert(*at, *after);
            }
        }
        for (at, state) in known {
            match state {
                None => drop(self.down.insert(at, TOP - 20.0)),
                Some(state) if self.is_primary(at, &state) => {
                    self.leads.insert(at, TOP - 20.0);
                }
                Some(_) => {}
            }
        }
    }

    fn is_primary(&self, at: MachineId, state: &ReplicaState) -> bool {
        let name = self.journal.name(at).trim_end_matches('\'').to_owned();
        state.primary.as_ref().map(ReplicaId::to_string) == Some(name)
    }

    fn x(&self, line: Lifeline) -> f64 {
        let position = self.lines.iter().position(|it| *it == line).unwrap_or(0);
        MARGIN + position as f64 * COLUMN
    }

    fn note(&mut self, note: &Note) {
        let y = self.axis.y(note.at);
        match &note.kind {
            NoteKind::Sent { from, message, tampered, to } => {
                self.sent(y, *from, message, *tampered, to)
            }
            NoteKind::StateChanged { at, before, after, .. } => {
                self.state_changed(y, *at, before.as_ref(), after.as_ref())
            }
            NoteKind::Requested { client, at, request, accepted } => {
                let (from, to) = (Lifeline::Client(*client), Lifeline::Machine(*at));
                let text = if *accepted { request.clone() } else { format!("{request} (refused)") };
                self.client_arrow(y, from, to, &text, "asks");
            }
            NoteKind::Answered { client, at, answer, accepted } => {
                let (from, to) = (Lifeline::Machine(*at), Lifeline::Client(*client));
                let text = if *accepted { answer } else { "rejected" };
                self.client_arrow(y, from, to, text, "answers");
            }
            NoteKind::Fault(text) => self.banner(y, text, "#b91c1c"),
            NoteKind::Failed(failure) => self.banner(y, &failure.violation.to_string(), ALARM),
            NoteKind::Withheld { .. } | NoteKind::Counted { .. } => {}
        }
    }

    fn sent(
        &mut self,
        y: f64,
        from: MachineId,
        message: &Description,
        tampered: bool,
        to: &[(MachineId, Vec<Time>)],
    ) {
        let group = group_of(message.kind);
        self.groups.insert(group);
        let (colour, x) = (GROUPS[group].1, self.x(Lifeline::Machine(from)));
        for (to, arrivals) in to {
            let target_x = self.x(Lifeline::Machine(*to));
            for arrival in arrivals {
                self.arrow((x, y), (target_x, self.axis.y(*arrival)), group);
            }
            if arrivals.is_empty() {
                self.lost(x, y, target_x, colour);
            }
        }
        let text = match message.position.is_empty() {
            true => message.kind.to_owned(),
            false => format!("{} {}", message.kind, message.position),
        };
        let (text, colour) =
            if tampered { (format!("{text}, tampered"), ALARM) } else { (text, colour) };
        self.label(Lifeline::Machine(from), y, &text, colour);
    }

    fn arrow(&mut self, from: (f64, f64), to: (f64, f64), group: usize) {
        let tip = if to.0 > from.0 { to.0 - 3.0 } else { to.0 + 3.0 };
        let _ = writeln!(
            self.arrows,
            "<line x1='{:.1}' y1='{:.1}' x2='{tip:.1}' y2='{:.1}' class='k{group}' \
             marker-end='url(#a{group})'/>",
            from.0, from.1, to.1
        );
        self.last = self.last.max(to.1);
    }

    /// Draws a lost message as a short arrow that ends in a cross.
    fn lost(&mut self, x: f64, y: f64, target_x: f64, colour: &str) {
        let (to, down) = (x + (target_x - x).clamp(-COLUMN, COLUMN) * 0.42, y + ARROW_DROP * 0.3);
        let _ = writeln!(
            self.arrows,
            "<path d='M{x:.1} {y:.1}L{to:.1} {down:.1}' stroke='{colour}' class='lost'/>\
             <path d='M{:.1} {:.1}l8 8m0 -8l-8 8' stroke='{ALARM}' class='cross'/>",
            to - 4.0,
            down - 4.0
        );
        self.last = self.last.max(down);
    }

    /// Draws a client's request or its answer, which take no time.
    fn client_arrow(
        &mut self,
        y: f64,
        from: Lifeline,
        to: Lifeline,
        text: &str,
        kind: &'static str,
    ) {
        let group = group_of(kind);
        self.groups.insert(group);
        let (a, b) = (self.x(from), self.x(to));
        self.arrow((a, y), (b, y), group);
        let client = if matches!(from, Lifeline::Client(_)) { from } else { to };
        self.label(client, y, text, GROUPS[group].1);
    }

    /// Draws a label to the right of the sender's lifeline, below earlier labels.
    fn label(&mut self, line: Lifeline, y: f64, text: &str, colour: &str) {
        let (x, position) = (self.x(line), self.next_free_y(line, true, y));
        let width = text.chars().count() as f64 * LETTER_WIDTH + 10.0;
        let _ = writeln!(
            self.labels,
            "<path d='M{x:.1} {y:.1}L{:.1} {position:.1}' stroke='{colour}' class='lead'/>\
             <rect x='{:.1}' y='{:.1}' width='{width:.1}' height='13' rx='6.5' fill='{colour}'/>\
             <text x='{:.1}' y='{:.1}' class='pill'>{}</text>",
            x + 7.0,
            x + 7.0,
            position - 6.5,
            x + 12.0,
            position + 3.3,
            escaped(text)
        );
    }

    /// Reserves the next free position beside a lifeline.
    fn next_free_y(&mut self, line: Lifeline, right: bool, y: f64) -> f64 {
        let bottom = self.text_bottom.entry((line, right)).or_insert(0.0);
        let position = y.max(*bottom);
        *bottom = position + LINE_HEIGHT;
        self.last = self.last.max(position);
        position
    }

    fn state_changed(
        &mut self,
        y: f64,
        at: MachineId,
        before: Option<&ReplicaState>,
        after: Option<&ReplicaState>,
    ) {
        let Some(after) = after else {
            self.end_leading(at, y);
            self.down.insert(at, y);
            return self.mark(y, at, &["down".to_owned()], ALARM);
        };
        match (self.leads.contains_key(&at), self.is_primary(at, after)) {
            (false, true) => drop(self.leads.insert(at, y)),
            (true, false) => self.end_leading(at, y),
            _ => {}
        }
        let Some(before) = before else {
            self.end_downtime(at, y);
            return self.mark(y, at, &[format!("up, in view {}", after.view)], "#15803d");
        };
        let mut text = Vec::new();
        let mut colour = "#334155";
        if (before.view, before.primary) != (after.view, after.primary) {
            let left = after.primary.is_none();
            text.push(format!("{} view {}", if left { "leaves for" } else { "in" }, after.view));
            colour = "#9333ea";
        }
        if before.executed != after.executed {
            text.push(format!("executed s{}", after.executed));
        } else if before.committed != after.committed {
            text.push(format!("committed s{}", after.committed));
        }
        if before.stable != after.stable {
            text.push(format!("stable s{}", after.stable));
            colour = if text.len() == 1 { "#b45309" } else { colour };
        }
        for (before, after, yes, no) in [
            (before.syncing, after.syncing, "fetches state", "fetched state"),
            (before.votes, after.votes, "may vote", "may not vote"),
        ] {
            if before != after {
                text.push((if after { yes } else { no }).to_owned());
            }
        }
        if !text.is_empty() {
            self.mark(y, at, &text, colour);
        }
    }

    /// Draws a dot on a lifeline, with text to its left.
    fn mark(&mut self, y: f64, at: MachineId, text: &[String], colour: &str) {
        let line = Lifeline::Machine(at);
        let x = self.x(line);
        let _ = writeln!(self.marks, "<circle cx='{x:.1}' cy='{y:.1}' r='3.4' fill='{colour}'/>");
        for text in text {
            let position = self.next_free_y(line, false, y);
            let _ = writeln!(
                self.labels,
                "<text x='{:.1}' y='{:.1}' class='mark' fill='{colour}'>{}</text>",
                x - 8.0,
                position + 3.3,
                escaped(text)
            );
        }
    }

    fn end_leading(&mut self, at: MachineId, y: f64) {
        if let Some(since) = self.leads.remove(&at) {
            let (x, height) = (self.x(Lifeline::Machine(at)) - 3.0, y - since);
            let _ = writeln!(
                self.background,
                "<rect x='{x:.1}' y='{since:.1}' width='6' height='{height:.1}' class='leads'/>"
            );
        }
    }

    fn end_downtime(&mut self, at: MachineId, y: f64) {
        if let Some(since) = self.down.remove(&at) {
            let x = self.x(Lifeline::Machine(at));
            let _ = writeln!(
                self.background,
                "<path d='M{x:.1} {since:.1}V{y:.1}' class='over'/>\
                 <path d='M{x:.1} {since:.1}V{y:.1}' class='down'/>"
            );
        }
    }

    /// Draws a fault or failure as a line across the whole diagram.
    fn banner(&mut self, y: f64, text: &str, colour: &str) {
        let width = self.width();
        let short: String = text.chars().take(120).collect();
        let position = self.next_free_y(Lifeline::Client(usize::MAX), false, y);
        let _ = writeln!(
            self.background,
            "<path d='M{:.1} {y:.1}H{width:.1}' stroke='{colour}' class='across'/>",
            MARGIN - 60.0
        );
        let _ = writeln!(
            self.labels,
            "<text x='{:.1}' y='{:.1}' class='fault' fill='{colour}'>{}</text>",
            width - 14.0,
            position - 4.0,
            escaped(&short)
        );
    }

    fn width(&self) -> f64 {
        MARGIN + (self.lines.len().max(2) as f64 - 1.0) * COLUMN + 150.0
    }

    fn finish(mut self, options: &DiagramOptions, cut_off: bool) -> String {
        let bottom = self.last + 26.0;
        let machines: Vec<MachineId> = self.leads.keys().copied().collect();
        machines.into_iter().for_each(|at| self.end_leading(at, bottom));
        let machines: Vec<MachineId> = self.down.keys().copied().collect();
        machines.into_iter().for_each(|at| self.end_downtime(at, bottom));
        let (width, height) = (self.width(), bottom + 64.0);
        let mut out = format!(
            "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width:.0} {height:.0}' \
             width='{width:.0}' height='{height:.0}' role='img' aria-label='{}'>\n<style>{STYLE}",
            escaped(&options.title)
        );
        for (position, (_, colour, _)) in GROUPS.iter().enumerate() {
            let _ = write!(out, ".k{position}{{stroke:{colour}}}");
        }
        out.push_str("</style>\n<defs>\n");
        for (position, (_, colour, _)) in GROUPS.iter().enumerate() {
            let _ = writeln!(
                out,
                "<marker id='a{position}' viewBox='0 0 8 8' refX='7' refY='4' markerWidth='7' \
                 markerHeight='7' orient='auto'><path d='M0 0.8L8 4L0 7.2Z' fill='{colour}'/>\
                 </marker>"
            );
        }
        let _ = writeln!(
            out,
            "</defs>\n<rect width='100%' height='100%' rx='8' fill='#fff'/>\n\
             <text x='24' y='34' class='title'>{}</text>",
            escaped(&options.title)
        );
        self.write_axis(&mut out, bottom);
        self.write_lifelines(&mut out, bottom);
        for layer in [&self.background, &self.arrows, &self.marks, &self.labels] {
            out.push_str(layer);
        }
        self.write_legend(&mut out, bottom + 34.0, options, cut_off);
        out.push_str("</svg>\n");
        out
    }

    /// Draws the time labels, far enough apart to read, and the breaks.
    fn write_axis(&self, out: &mut String, bottom: f64) {
        let step = [0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1e3];
        let step = step.iter().copied().find(|step| step * self.axis.scale >= 44.0).unwrap_or(5e3);
        let positions: Vec<(f64, f64)> = self
            .axis
            .positions
            .iter()
            .map(|(at, y)| (at.since(Time::default()).as_secs_f64() * 1e3, *y))
            .collect();
        for pair in positions.windows(2) {
            let [(a, from), (b, to)] = *pair else { continue };
            let is_break = (b - a) * self.axis.scale > 2.0 * GAP_MAX;
            let mut tick = (a / step).ceil() * step;
            while !is_break && tick < b {
                let y = from + (to - from) * (tick - a) / (b - a);
                let text = if step < 1.0 { format!("{tick:.1}") } else { format!("{tick:.0}") };
                let right = self.width() - 14.0;
                let _ = writeln!(
                    out,
                    "<path d='M84 {y:.1}H{right:.1}' class='tick'/>\
                     <text x='76' y='{:.1}' class='time'>{text} ms</text>",
                    y + 3.5
                );
                tick += step;
            }
        }
        for (y, from, to) in &self.axis.breaks {
            let ms = to.since(*from).as_secs_f64() * 1e3;
            let _ = writeln!(
                out,
                "<rect x='0' y='{:.1}' width='100%' height='22' class='break'/>\
                 <text x='76' y='{:.1}' class='later'>{ms:.0} ms later</text>",
                y - 11.0,
                y + 3.5
            );
        }
        let _ = writeln!(out, "<path d='M84 {:.1}V{bottom:.1}' class='tick'/>", TOP - 24.0);
    }

    fn write_lifelines(&self, out: &mut String, bottom: f64) {
        for &line in &self.lines {
            let x = self.x(line);
            let (name, class) = match line {
                Lifeline::Client(number) => (format!("client {number}"), "client"),
                Lifeline::Machine(at) => (self.journal.name(at).to_owned(), "machine"),
            };
            let _ = writeln!(
                out,
                "<path d='M{x:.1} {:.1}V{bottom:.1}' class='life'/>\
                 <rect x='{:.1}' y='56' width='84' height='28' rx='6' class='{class}'/>\
                 <text x='{x:.1}' y='75' class='name'>{}</text>",
                84.0,
                x - 42.0,
                escaped(&name)
            );
        }
    }

    fn write_legend(&self, out: &mut String, y: f64, options: &DiagramOptions, cut_off: bool) {
        let mut x = 24.0;
        for &group in &self.groups {
            let (name, colour, _) = GROUPS[group];
            let _ = writeln!(
                out,
                "<path d='M{x:.1} {y:.1}h22' stroke='{colour}' stroke-width='2.4'/>\
                 <text x='{:.1}' y='{:.1}' class='legend'>{name}</text>",
                x + 28.0,
                y + 3.6
            );
            x += 28.0 + name.len() as f64 * LETTER_WIDTH + 22.0;
        }
        let _ = writeln!(
            out,
            "<rect x='{x:.1}' y='{:.1}' width='22' height='6' class='leads'/>\
             <text x='{:.1}' y='{:.1}' class='legend'>primary</text>",
            y - 3.0,
            x + 28.0,
            y + 3.6
        );
        if cut_off {
            let _ = writeln!(
                out,
                "<text x='24' y='{:.1}' class='legend'>cut off after {} messages</text>",
                y + 20.0,
                options.messages_max
            );
        }
    }
}

const STYLE: &str = "text{font-family:system-ui,'Segoe UI','DejaVu Sans',sans-serif;font-size:11px}\
.title{font-size:17px;font-weight:600;fill:#0f172a}\
.name{font-size:13px;font-weight:600;text-anchor:middle;fill:#0f172a}\
.machine{fill:#e2e8f0;stroke:#94a3b8}.client{fill:#fef3c7;stroke:#d6a945}\
.life{stroke:#cbd5e1;stroke-width:1.4;fill:none}\
.over{stroke:#fff;stroke-width:4}.down{stroke:#dc2626;stroke-width:1.4;stroke-dasharray:2 5}\
.leads{fill:#bfdbfe}\
.tick{stroke:#eef2f6;fill:none}.time{text-anchor:end;fill:#94a3b8;font-size:10px}\
.break{fill:#f8fafc}.later{text-anchor:end;fill:#64748b;font-size:10px;font-style:italic}\
line{stroke-width:1.3;opacity:.85}.lost{stroke-width:1.3;fill:none;stroke-dasharray:4 3}\
.cross{stroke-width:1.8;fill:none}.lead{stroke-width:1;fill:none;opacity:.5}\
.pill{fill:#fff;font-size:10px}.mark{text-anchor:end;font-size:10px;stroke:#fff;\
stroke-width:3px;paint-order:stroke}\
.across{stroke-width:1;fill:none;stroke-dasharray:6 4}.fault{text-anchor:end;font-weight:600}\
.legend{fill:#334155}";

/// Escapes text for XML.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{faults::scenario::Scenario, reports::journal::run_recorded};

    fn journal(name: &str) -> Journal {
        run_recorded(Scenario::named(name).unwrap().plan(1, None)).1
    }

    /// Returns whether all tags are properly nested and closed.
    fn is_well_formed(svg: &str) -> bool {
        let mut open = Vec::new();
        for tag in svg.split('<').skip(1) {
            let (tag, _) = tag.split_once('>').unwrap();
            match (tag.strip_prefix('/'), tag.ends_with('/')) {
                (Some(name), _) if open.pop() != Some(name) => return false,
                (None, false) => open.push(tag.split([' ', '\n']).next().unwrap()),
                _ => {}
            }
        }
        open.is_empty()
    }

    #[test]
    fn every_kind_of_message_belongs_to_one_group() {
        // In that file, only the kinds are string literals that consist of one capitalised word.
        let is_kind = |text: &&str| {
            text.starts_with(char::is_uppercase) && text.chars().all(char::is_alphabetic)
        };
        let kinds: Vec<_> = include_str!("describe.rs").split('"').filter(is_kind).collect();
        assert!(kinds.contains(&"PrePrepare"));
        for kind in kinds {
            let groups = GROUPS.iter().filter(|(_, _, kinds)| kinds.contains(&kind));
            assert_eq!(groups.count(), 1, "{kind}");
        }
    }

    #[test]
    fn every_scenario_can_be_drawn() {
        for scenario in Scenario::ALL {
            let svg = draw(&journal(scenario.name), &DiagramOptions::new("a <run> & more"));
            assert!(is_well_formed(&svg), "{}", scenario.name);
            assert!(svg.contains("a &lt;run&gt; &amp; more"));
            assert!(!svg.contains("NaN") && !svg.contains("inf"), "{}", scenario.name);
        }
    }

    #[test]
    fn a_diagram_shows_the_events_within_its_limits() {
        let journal = journal("view-change");
        let all = draw(&journal, &DiagramOptions::new("all"));
        for part in ["PrePrepare v0 s1", "Commit v0 s1", "NewView v1", "in view 1", "crash: r0"] {
            assert!(all.contains(part), "{part}");
        }
        assert!(!all.contains("Progress"));
        assert!(
            draw(&journal, &DiagramOptions { chatter: true, ..DiagramOptions::new("all") })
                .contains("Progress")
        );
        let few = draw(&journal, &DiagramOptions { messages_max: 5, ..DiagramOptions::new("few") });
        assert!(few.contains("cut off after 5 messages") && !few.contains("NewView"));
        let until = DiagramOptions { until: Time(300_000_000), ..DiagramOptions::new("first") };
        assert!(!draw(&journal, &until).contains("crash"));
    }
}
