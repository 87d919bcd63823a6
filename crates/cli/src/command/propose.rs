//! `quorate propose`: proposes a change of members, and accepts it.

use crate::{
    Console, Exit, Failure,
    groups::{
        self,
        traffic::{TenantArguments, Traffic},
    },
    members::OwnReplica,
    runtime::block_on,
    setup::{DestinationArguments, failure},
};
use quorate_config::{
    Config,
    joint::change::{Change, Split, lost::Step, propose},
};
use quorate_groups::draw::Seed;
use quorate_proof::GroupId;
use quorate_types::ReplicaId;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub(crate) enum Propose {
    /// Give a member's id to a new member
    #[command(after_help = "Examples:\n  \
        quorate propose replace r2 --member e.toml --config replica/quorate.toml")]
    Replace {
        /// The member that leaves, such as r2
        #[arg(value_parser = parse_replica)]
        replica: ReplicaId,
        /// The new member's file, from `quorate member new`
        #[arg(long, value_name = "FILE")]
        member: PathBuf,
        #[command(flatten)]
        draw: DrawArgument,
        #[command(flatten)]
        common: Common,
    },
    /// Add members. Each runs `quorate join` and `quorate start` before the change takes effect
    #[command(after_help = "Examples:\n  \
        quorate propose add --member e.toml f.toml g.toml --config replica/quorate.toml")]
    Add {
        /// The new members' files, from `quorate member new`
        #[arg(long, value_name = "FILE", required = true, num_args = 1..)]
        member: Vec<PathBuf>,
        #[command(flatten)]
        draw: DrawArgument,
        #[command(flatten)]
        common: Common,
    },
    /// Remove members. The last member takes a free id
    #[command(after_help = "Examples:\n  quorate propose remove r4 --config replica/quorate.toml")]
    Remove {
        /// The members that leave, such as r4
        #[arg(value_parser = parse_replica, required = true)]
        replicas: Vec<ReplicaId>,
        #[command(flatten)]
        common: Common,
    },
    /// Add a site. Its members' files name it
    #[command(after_help = "Examples:\n  \
        quorate propose add-site --member za/*.toml --config replica/quorate.toml")]
    AddSite {
        /// The new members' files, as many as each site has
        #[arg(long, value_name = "FILE", required = true, num_args = 1..)]
        member: Vec<PathBuf>,
        #[command(flatten)]
        common: Common,
    },
    /// Remove a site. The members of later sites get lower ids
    #[command(after_help = "Examples:\n  \
        quorate propose remove-site eu --config replica/quorate.toml")]
    RemoveSite {
        /// The site that leaves
        site: String,
        #[command(flatten)]
        common: Common,
    },
    /// Replace all members of a site, also if it was lost with its disks
    #[command(after_help = "Examples:\n  \
        quorate propose replace-site eu --member eu/*.toml --config replica/quorate.toml")]
    ReplaceSite {
        /// The site that leaves
        site: String,
        /// The new members' files, as many as each site has
        #[arg(long, value_name = "FILE", required = true, num_args = 1..)]
        member: Vec<PathBuf>,
        #[command(flatten)]
        common: Common,
    },
    /// Add a spare sequencer, which joins the pair when one of those two is removed
    #[command(after_help = "Examples:\n  \
        quorate propose add-sequencer --member s.toml --config replica/quorate.toml")]
    AddSequencer {
        /// The new sequencer's file, from `quorate member new --sequencer`
        #[arg(long, value_name = "FILE")]
        member: PathBuf,
        #[command(flatten)]
        common: Common,
    },
    /// Remove a sequencer. At least two must stay
    #[command(after_help = "Examples:\n  \
        quorate propose remove-sequencer s1 --config replica/quorate.toml")]
    RemoveSequencer {
        /// The sequencer that leaves, such as s1
        sequencer: String,
        #[command(flatten)]
        common: Common,
    },
    /// Remove a sequencer and add one
    #[command(after_help = "Examples:\n  \
        quorate propose replace-sequencer s1 --member s.toml --config replica/quorate.toml")]
    ReplaceSequencer {
        /// The sequencer that leaves, such as s1
        sequencer: String,
        /// The new sequencer's file, from `quorate member new --sequencer`
        #[arg(long, value_name = "FILE")]
        member: PathBuf,
        #[command(flatten)]
        common: Common,
    },
    /// Let the sequencers raise the version of layer 2
    #[command(after_help = "Examples:\n  \
        quorate propose layer2-version 2 --config replica/quorate.toml")]
    Layer2Version {
        /// The highest version to allow
        #[arg(value_name = "VERSION")]
        highest: u32,
        #[command(flatten)]
        common: Common,
    },
    /// Divide the members and the tenants into two groups. This cannot be undone
    #[command(after_help = "Examples:\n  \
        quorate propose split --by 'path:/shops/{tenant}' --config replica/quorate.toml")]
    Split {
        #[command(flatten)]
        tenants: TenantArguments,
        /// Split although the groups will refuse routes that are in use; see `quorate groups plan`
        #[arg(long)]
        refuse_others: bool,
        /// The members of the second half. By default, each organisation's go to both in turn
        #[arg(long, value_name = "REPLICAS", value_delimiter = ',', value_parser = parse_replica)]
        #[arg(conflicts_with = "draw")]
        second: Vec<ReplicaId>,
        #[command(flatten)]
        draw: DrawArgument,
        #[command(flatten)]
        common: Common,
    },
    /// In the ordering group: order nothing more for a lost group
    #[command(after_help = "Examples:\n  \
        quorate propose close-group g10 --config order/quorate.toml")]
    CloseGroup {
        /// The group, such as g10
        #[arg(value_parser = parse_group)]
        group: GroupId,
        #[command(flatten)]
        common: Common,
    },
    /// In the ordering group: let a closed group go on
    #[command(after_help = "Examples:\n  \
        quorate propose open-group g10 --config order/quorate.toml")]
    OpenGroup {
        /// The group, such as g10
        #[arg(value_parser = parse_group)]
        group: GroupId,
        #[command(flatten)]
        common: Common,
    },
    /// In the ordering group: give a closed group to the members who have recovered it
    #[command(after_help = "Examples:\n  \
        quorate propose replace-group g10 --signed policy.txt --config order/quorate.toml")]
    ReplaceGroup {
        /// The group, such as g10
        #[arg(value_parser = parse_group)]
        group: GroupId,
        /// The policy.txt that `quorate recover --signed` has written for a new member
        #[arg(long, value_name = "FILE")]
        signed: PathBuf,
        /// How many ordered blocks of a replaced group you give up
        #[arg(long, value_name = "N", default_value_t = 0)]
        lose_blocks: u64,
        #[command(flatten)]
        common: Common,
    },
    /// Let clients ask for proofs with one BLS signature. A split ends that
    #[command(after_help = "Examples:\n  \
        quorate propose aggregate --member b.toml c.toml d.toml --config replica/quorate.toml")]
    Aggregate {
        /// The other members' files, from `quorate member export`
        #[arg(long, value_name = "FILE", required = true, num_args = 1..)]
        member: Vec<PathBuf>,
        #[command(flatten)]
        common: Common,
    },
    /// Give the service an outbox with exactly these destinations. Their URLs become public. The
    /// cluster can then never split
    #[command(after_help = "Examples:\n  \
        quorate propose outbox --destination bank https://bank.example/v2 confirmed \\\n    \
        --config replica/quorate.toml")]
    Outbox {
        #[command(flatten)]
        destinations: DestinationArguments,
        #[command(flatten)]
        common: Common,
    },
    /// Give your own replica new keys. It keeps running, with its data
    #[command(after_help = "Examples:\n  quorate propose rotate --config replica/quorate.toml")]
    Rotate(Common),
    /// Begin a new epoch with the same members, as a rehearsal or for a new secret, URL or address
    #[command(after_help = "Examples:\n  quorate propose renew --config replica/quorate.toml")]
    Renew {
        /// Give programs a new common secret, from their next checkpoint or deployment on
        #[arg(long)]
        new_secret: bool,
        /// Also serve this URL, such as `https://www.shop.example`. Not with groups or layer 2
        #[arg(long, value_name = "URL")]
        public_url: Vec<String>,
        /// Publish this address for the links to your replica, after it has moved
        #[arg(long, value_name = "HOST:PORT")]
        address: Option<String>,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(clap::Args)]
pub(crate) struct Common {
    /// Do not wait for this member or site. It counts as faulty until it has rejoined
    #[arg(long, value_name = "REPLICA")]
    without: Vec<String>,
    /// Your replica's quorate.toml. The replica must be running
    #[arg(long, value_name = "FILE")]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
}

#[derive(clap::Args)]
pub(crate) struct DrawArgument {
    /// The public random value, in hex, that places the members. Every replica repeats the draw
    #[arg(long, value_name = "SEED")]
    draw: Option<Seed>,
}

impl Propose {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let seed = match &self {
            Self::Replace { draw, .. } | Self::Add { draw, .. } | Self::Split { draw, .. } => {
                draw.draw.clone()
            }
            _ => None,
        };
        let lose_blocks =
            if let Self::ReplaceGroup { lose_blocks, .. } = self { lose_blocks } else { 0 };
        let may_refuse = matches!(self, Self::Split { refuse_others: true, .. });
        let (change, common) = self.into_change()?;
        let own = OwnReplica::load(&common.config)?;
        let without = common
            .without
            .iter()
            .map(|it| members_named(it, &own.config))
            .collect::<Result<Vec<_>, _>>()?;
        if matches!(change, Change::Rotate)
            && quorate_config::joint::change::rotation::accepted_keys(&own.config).is_some()
        {
            let warning = "this repeats the keys of the rotation that you still accept; if keys/ \
                           has leaked since, run `quorate withdraw`, and propose again";
            console.warning("key-stale", warning);
        }
        let without = without.into_iter().flatten().collect();
        let build = |change: &Change| {
            propose(&own.config, change, &without, seed.clone()).map_err(|error| failure(&error))
        };
        let mut next = build(&change)?;
        if let Change::Lost(group, Step::Replace(path)) = &change
            && block_on(crate::members::needs_rewind(&own.config, &next))??
        {
            next = build(&Change::Lost(*group, Step::Rewind(path.clone())))?;
        }
        if let (Change::Split(split), None) = (&change, own.config.policy().shard()) {
            review_first_split(&own.config, split, may_refuse, console)?;
        }
        block_on(own.accept(&next, lose_blocks, console))?
    }

    fn into_change(self) -> Result<(Change, Common), Failure> {
        Ok(match self {
            Self::Replace { replica, member, common, .. } => {
                (Change::Replace { replica, member }, common)
            }
            Self::Add { member, common, .. } => (Change::Add(member), common),
            Self::Remove { replicas, common } => {
                (Change::Remove(replicas.into_iter().collect()), common)
            }
            Self::AddSite { member, common } => {
                (Change::Site { leaves: None, members: member }, common)
            }
            Self::RemoveSite { site, common } => {
                (Change::Site { leaves: Some(site), members: Vec::new() }, common)
            }
            Self::ReplaceSite { site, member, common } => {
                (Change::Site { leaves: Some(site), members: member }, common)
            }
            Self::AddSequencer { member, common } => {
                (Change::Sequencer { leaves: None, member: Some(member) }, common)
            }
            Self::RemoveSequencer { sequencer, common } => {
                (Change::Sequencer { leaves: Some(sequencer), member: None }, common)
            }
            Self::ReplaceSequencer { sequencer, member, common } => {
                (Change::Sequencer { leaves: Some(sequencer), member: Some(member) }, common)
            }
            Self::Layer2Version { highest, common } => (Change::LayerVersion(highest), common),
            Self::Split { tenants, second, common, .. } => (
                Change::Split(Split { second: second.into_iter().collect(), ..tenants.into() }),
                common,
            ),
            Self::CloseGroup { group, common } => (Change::Lost(group, Step::Close), common),
            Self::OpenGroup { group, common } => (Change::Lost(group, Step::Open), common),
            Self::ReplaceGroup { group, signed, common, .. } => {
                (Change::Lost(group, Step::Replace(signed)), common)
            }
            Self::Aggregate { member, common } => (Change::Aggregate(member), common),
            Self::Outbox { destinations, common } => {
                (Change::Outbox(destinations.tables()?), common)
            }
            Self::Rotate(common) => (Change::Rotate, common),
            Self::Renew { new_secret, public_url, address, common } => (
                Change::Renew { has_new_secret: new_secret, public_urls: public_url, address },
                common,
            ),
        })
    }
}

fn review_first_split(
    config: &Config,
    split: &Split,
    may_refuse: bool,
    console: &Console,
) -> Result<(), Failure> {
    let (_, rule) = split.shards(config).map_err(|it| Failure::usage(it.code(), it))?;
    groups::warn_of_patterns(&split.shared, console);
    if !may_refuse && let Some(text) = Traffic::read(config, &rule)?.refused_text() {
        return Err(Failure::usage("split-refuses-requests", text)
            .hint("name them with --shared, or give them up with --refuse-others"));
    }
    groups::print_conditions(console);
    Ok(())
}

fn members_named(name: &str, config: &Config) -> Result<Vec<ReplicaId>, Failure> {
    let in_site = config
        .members()
        .iter()
        .filter(|it| it.site.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(name)));
    match (Vec::from_iter(in_site.map(|it| it.id)), parse_replica(name)) {
        (site, _) if !site.is_empty() => Ok(site),
        (_, id) => {
            Ok(vec![id.map_err(|error| {
                Failure::usage("arguments", format!("--without {name}: {error}"))
            })?])
        }
    }
}

fn parse_replica(text: &str) -> Result<ReplicaId, &'static str> {
    let number = text.strip_prefix(['r', 'R']).unwrap_or(text);
    number.parse().map(ReplicaId).map_err(|_| "expected a replica's id, such as r2")
}

fn parse_group(text: &str) -> Result<GroupId, &'static str> {
    GroupId::parse(&text.to_ascii_lowercase())
        .filter(|it| *it != GroupId::ORDER)
        .ok_or("expected a group that owns tenants, such as g10")
}
