//! Replaces the files that the instance kept with the replicas' checkpoint.
//!
//! A program may save a wrong state when it stops, and each restart would begin with that state. So
//! an instance that keeps differing from the quorum gets the files that f + 1 replicas announce,
//! once per checkpoint. It takes no new request while the sequencer looks for them.

use crate::{
    sequencer::{context::Context, reader::Reader, tail::Tail},
    units::Position,
};

/// The progress of a repair.
#[derive(Debug, Default)]
pub(super) struct Repair {
    stage: Stage,
    /// The position of the newest files that were asked for, or that came from the replicas.
    position: Position,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Stage {
    #[default]
    Idle,
    /// A read delays the leader's posts, so its tail must become final first.
    Due,
    Reading,
    /// The replicas announce no such checkpoint. It is fetched when they do.
    Waiting,
}

impl Repair {
    /// Whether the instance must take no new request.
    pub(super) fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Due | Stage::Reading)
    }

    /// Records that the replicas' files at a position have arrived. Returns whether they end a
    /// repair.
    pub(crate) fn on_fetched(&mut self, position: Position) -> bool {
        if position < self.position {
            return false;
        }
        std::mem::replace(self, Self { stage: Stage::Idle, position }).stage != Stage::Idle
    }

    /// Begins a repair, unless the chain has no checkpoints or these files were replaced before.
    pub(super) fn suspect(&mut self, position: Position, tail: &Tail, cx: &mut Context) {
        let has_checkpoints = tail.chain().rules.checkpoint_positions.is_some();
        if has_checkpoints && position > self.position {
            cx.log(format!("the files that were kept at position {position} may be wrong"));
            *self = Self { stage: Stage::Due, position };
        }
    }

    pub(super) fn drive(&mut self, must_post: bool, base: &mut Reader, cx: &mut Context) {
        if base.is_reading() {
            return;
        }
        match self.stage {
            Stage::Due if must_post => {}
            Stage::Due => {
                self.stage = Stage::Reading;
                base.read_state(self.position, cx);
            }
            Stage::Reading => self.stage = Stage::Waiting,
            Stage::Idle | Stage::Waiting => {}
        }
    }
}
