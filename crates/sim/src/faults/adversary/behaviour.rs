//! The behaviours of Byzantine replicas.

use serde::{Deserialize, Serialize};

/// A way in which a Byzantine replica misbehaves.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Behaviour {
    /// Sends conflicting, validly signed messages to different replicas.
    Equivocate,
    /// Sends nothing. Combined with other behaviours, drops one message in five.
    Mute,
    /// Delays messages by up to two seconds.
    Delay,
    /// Sends no engine messages or cosignatures to the deceived replicas.
    Withhold,
    /// Flips one bit in one message of eight.
    Corrupt,
    /// As primary, proposes repeated, forged or invented items, or a wrong time.
    ProposeOddly,
    /// Claims in view changes that it prepared nothing.
    Forget,
    /// Validly cosigns the head of a log that no replica has.
    CosignWrongly,
    /// Sends invalid cosignatures for correct heads.
    CosignBadly,
    /// Runs a service that sometimes gives wrong results, and cosigns them.
    ExecuteWrongly,
    /// In state transfer, sends entries with wrong or missing exchanges.
    ForgePages,
    /// In state transfer, sends wrong or missing client signatures, which no entry covers.
    ForgeSignatures,
    /// Sends pages from the wrong position, or with missing or changed items.
    MisplacePages,
    /// Sends pieces of a state that no replica has.
    ForgeState,
    /// Offers its first snapshot and certificate forever.
    OfferOldSnapshots,
    /// Sends forwarded requests and rejoin offers to only some replicas.
    PassOnToFew,
    /// Claims to be far ahead, also in views that no replica entered.
    Boast,
    /// Reports too high a slot and view to a replica that lost its disk.
    InflateReports,
    /// Goes through a valid rejoin although it never lost its disk.
    ClaimLoss,
    /// Resends old messages, including those that other replicas signed.
    Replay,
    /// Forwards malformed, forged, invented and repeated requests.
    SendJunk,
    /// As a gateway, changes the status or body of certified answers.
    ForgeAnswers,
    /// As a gateway, returns old answers: to an equal request if the request has no key, and
    /// otherwise to a different one.
    ReplayAnswers,
    /// Relays other replicas' votes as if they had been cast in the next view.
    Relabel,
    /// Proposes in views that another replica leads.
    Usurp,
    /// Sends decisions that no quorum signed, or that carry a different batch.
    InventDecisions,
    /// Claims in view changes to have votes and proposals that never existed.
    InventPrepared,
    /// Offers certified heads that no quorum cosigned.
    ForgeCertificates,
    /// Signs two different outcome reports for one slot.
    ReportTwice,
    /// Reports answers that its instance did not give, or omits answers that it gave.
    ReportFalsely,
    /// As primary, never proposes an outcome.
    WithholdOutcome,
    /// As primary, proposes outcomes with too few reports, or with invented ones.
    ForgeOutcome,
    /// Sends a wrong answer when a peer requests its instance's answer.
    AnswerWrongly,
    /// Promises a returning instance to execute a slot with it, and does not report on that.
    ClaimReady,
    /// Sends the batches of its lane only to the primary of the ordering instance.
    Whisper,
    /// As primary of the ordering instance, leaves out the lanes of the deceived replicas.
    IgnoreLanes,
    /// As primary of the ordering instance, withholds the batches that it references.
    ServeNothing,
    /// As a representative, it drops the leading site's proposals.
    DropProposals,
    /// As a representative, it drops the sites' accepts.
    DropAccepts,
    /// As a representative, it drops the sites' proofs.
    DropProofs,
    /// As a representative, it drops the sites' outcome reports.
    DropReports,
}

impl Behaviour {
    /// All behaviours except those that concern lanes or the answers of service instances.
    pub const ALL: [Self; 28] = [
        Self::Equivocate,
        Self::Mute,
        Self::Delay,
        Self::Withhold,
        Self::Corrupt,
        Self::ProposeOddly,
        Self::Forget,
        Self::CosignWrongly,
        Self::CosignBadly,
        Self::ExecuteWrongly,
        Self::ForgePages,
        Self::ForgeSignatures,
        Self::MisplacePages,
        Self::ForgeState,
        Self::OfferOldSnapshots,
        Self::PassOnToFew,
        Self::Boast,
        Self::InflateReports,
        Self::ClaimLoss,
        Self::Replay,
        Self::SendJunk,
        Self::ForgeAnswers,
        Self::ReplayAnswers,
        Self::Relabel,
        Self::Usurp,
        Self::InventDecisions,
        Self::InventPrepared,
        Self::ForgeCertificates,
    ];

    /// Returns the name under which it is counted.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Equivocate => "equivocate",
            Self::Mute => "mute",
            Self::Delay => "delay",
            Self::Withhold => "withhold",
            Self::Corrupt => "corrupt",
            Self::ProposeOddly => "propose-oddly",
            Self::Forget => "forget",
            Self::CosignWrongly => "cosign-wrongly",
            Self::CosignBadly => "cosign-badly",
            Self::ExecuteWrongly => "execute-wrongly",
            Self::ForgePages => "forge-pages",
            Self::ForgeSignatures => "forge-signatures",
            Self::MisplacePages => "misplace-pages",
            Self::ForgeState => "forge-state",
            Self::OfferOldSnapshots => "offer-old-snapshots",
            Self::PassOnToFew => "pass-on-to-few",
            Self::Boast => "boast",
            Self::InflateReports => "inflate-reports",
            Self::ClaimLoss => "claim-loss",
            Self::Replay => "replay",
            Self::SendJunk => "send-junk",
            Self::ForgeAnswers => "forge-answers",
            Self::ReplayAnswers => "replay-answers",
            Self::Relabel => "relabel",
            Self::Usurp => "usurp",
            Self::InventDecisions => "invent-decisions",
            Self::InventPrepared => "invent-prepared",
            Self::ForgeCertificates => "forge-certificates",
            Self::ReportTwice => "report-twice",
            Self::ReportFalsely => "report-falsely",
            Self::WithholdOutcome => "withhold-outcome",
            Self::ForgeOutcome => "forge-outcome",
            Self::AnswerWrongly => "answer-wrongly",
            Self::ClaimReady => "claim-ready",
            Self::Whisper => "whisper",
            Self::IgnoreLanes => "ignore-lanes",
            Self::ServeNothing => "serve-nothing",
            Self::DropProposals => "drop-proposals",
            Self::DropAccepts => "drop-accepts",
            Self::DropProofs => "drop-proofs",
            Self::DropReports => "drop-reports",
        }
    }

    /// The behaviours that attack a replica that lags or has lost its disk.
    pub const AGAINST_LAGGARDS: [Self; 8] = [
        Self::ForgePages,
        Self::ForgeSignatures,
        Self::MisplacePages,
        Self::ForgeState,
        Self::OfferOldSnapshots,
        Self::Boast,
        Self::InflateReports,
        Self::ForgeCertificates,
    ];

    /// The behaviours that concern the answers of service instances.
    pub const ABOUT_ANSWERS: [Self; 5] = [
        Self::ReportTwice,
        Self::ReportFalsely,
        Self::WithholdOutcome,
        Self::ForgeOutcome,
        Self::AnswerWrongly,
    ];

    /// The behaviours that abuse the leadership of a lane or of the ordering instance.
    pub const OF_LEADERS: [Self; 6] = [
        Self::Equivocate,
        Self::Withhold,
        Self::ProposeOddly,
        Self::Whisper,
        Self::IgnoreLanes,
        Self::ServeNothing,
    ];

    /// The behaviours that matter only with sites.
    pub const OF_REPRESENTATIVES: [Self; 4] =
        [Self::DropProposals, Self::DropAccepts, Self::DropProofs, Self::DropReports];
}
