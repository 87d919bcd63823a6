//! A property: every edit of a proposal is refused, or changes what its reader is shown.
//!
//! One edit is left out. A service that is no program does not use the common secret, and runs
//! although a share was withheld. So its members cannot know the secret's hash.

use super::*;
use crate::config::{Layer2Membership, SequencerTable, halves::Half};

/// The choices that follow from a seed.
struct Choices(Digest);

impl Choices {
    fn below(&mut self, count: usize) -> usize {
        self.0 = sha256(&self.0.0);
        usize::from(self.0.0[0]) % count
    }

    fn pick<'a, T>(&mut self, items: &'a mut [T]) -> &'a mut T {
        &mut items[self.below(items.len())]
    }

    fn toggle<T>(&mut self, option: &mut Option<T>, value: T) {
        *option = if option.is_some() && self.below(2) == 0 { None } else { Some(value) };
    }

    fn edit_urls(&mut self, urls: &mut Vec<String>) {
        match self.below(4) {
            0 => urls.clear(),
            1 => urls.reverse(),
            2 => _ = urls.pop(),
            _ => urls.push(URL.into()),
        }
    }

    // The patterns have no `..`, so that a new field must join the test.
    fn edit_config(&mut self, config: &mut MembershipConfig) {
        let MembershipConfig {
            public_urls,
            added_urls,
            secret,
            recovers,
            restarts,
            draw,
            lost,
            replacement,
            rewinds,
            settings,
            members,
            previous,
            layer2,
            group,
            outbox,
        } = config;
        match self.below(24) {
            0 => self.edit_urls(public_urls),
            1 => self.edit_urls(added_urls),
            2 => self.toggle(secret, key(1)),
            3 => self.toggle(recovers, "1".into()),
            4 => self.toggle(draw, key(1).parse().unwrap()),
            5 => *lost = (*self.pick(&mut ["", "x"])).into(),
            6 => self.toggle(replacement, "x".into()),
            7 => self.toggle(
                group,
                Half { own: "g0".into(), by: Some("path:/x/{tenant}".into()), shared: Vec::new() },
            ),
            8 => self.toggle(outbox, destination("other")),
            9 => _ = self.pick(&mut [members, previous]).pop(),
            10 | 11 => layer2.iter_mut().for_each(|layer2| self.edit_layer2(layer2)),
            14 => **self.pick(&mut [restarts, rewinds]) ^= true,
            12 | 13 | 15 => {
                let mut fields =
                    Vec::from_iter(settings.keys().cloned().chain(["groups.gateways".into()]));
                let field = self.pick(&mut fields).clone();
                let mut value = settings.remove(&field);
                self.toggle(&mut value, 77.into());
                settings.extend(value.map(|value| (field, value)));
            }
            _ => {
                let list = if self.below(3) == 0 { previous } else { members };
                // A new member is the last.
                let member =
                    if self.below(2) == 0 { list.last_mut().unwrap() } else { self.pick(list) };
                self.edit_member(member);
            }
        }
    }

    fn edit_member(&mut self, member: &mut MemberFile) {
        let MemberFile {
            id,
            name,
            site,
            address,
            gateway,
            operations,
            vote,
            cosign,
            log,
            tls,
            share,
            aggregate,
            renews,
            counter_identity,
        } = member;
        match self.below(11) {
            0 => *id ^= 1,
            1 => name.push('x'),
            2 => self.toggle(site, "site-a".into()),
            3 => address.insert(0, 'x'),
            4 => *gateway = URL.into(),
            5 => self.toggle(operations, "http://other.example".into()),
            6 => **self.pick(&mut [vote, cosign, log, tls]) = key(1),
            7 => self.toggle(share, key(1)),
            8 => {
                let other =
                    quorate_crypto::SecretKey::from_seed(quorate_crypto::Role::Cosign, &[1; 32]);
                self.toggle(
                    aggregate,
                    crate::member::aggregate::EndorsedKey::of(&other).to_string(),
                );
            }
            9 => self.toggle(renews, key(1)),
            _ => self.toggle(counter_identity, key(1)),
        }
    }

    fn edit_layer2(&mut self, Layer2Membership { keys, rules, tables }: &mut Layer2Membership) {
        let SequencerTable { name, address, gateway, tls } = self.pick(tables);
        match self.below(6) {
            0 => self.pick(keys).replace_range(3..67, &key(1)),
            1 => self.pick(keys).push_str(" removed"),
            2 => self.toggle(rules, 1),
            3 => self.pick(&mut [name, address]).insert(0, 'x'),
            4 => *gateway = URL.into(),
            _ => *tls = key(1),
        }
    }
}

const URL: &str = "https://other.example";

fn check_edits(cluster: &Cluster, change: &Change) {
    let valid = cluster.draft(change);
    let read = |draft: &Draft| cluster.assemble(draft.clone()).and_then(|next| cluster.read(&next));
    let (usual, mut tried, mut shown, mut unseen) =
        (read(&valid).unwrap(), vec![valid.clone()], 0, Vec::new());
    for seed in 0..400_u16 {
        let (mut draft, mut choices) = (valid.clone(), Choices(sha256(&seed.to_le_bytes())));
        let edited = match &mut draft.second {
            Some(second) if seed % 2 == 0 => second,
            _ => &mut draft.first,
        };
        choices.edit_config(edited);
        if cluster.reader.program().is_none() && edited.secret != valid.first.secret
            || tried.contains(&draft)
        {
            continue;
        }
        match read(&draft) {
            Ok(lines) if lines == usual => unseen.push(seed),
            Ok(_) => shown += 1,
            Err(_) => {}
        }
        tried.push(draft);
    }
    assert!(unseen.is_empty(), "the edits of these seeds pass unseen: {unseen:?}");
    assert!(shown > 0 && tried.len() > 50, "{shown} of {} edits were shown", tried.len());
}

#[test]
fn every_edit_of_a_first_replacement_is_refused_or_shown() {
    let cluster = Cluster::with_program(4, None);
    check_edits(&cluster, &cluster.replace(3, "new"));
}

#[test]
fn every_edit_of_a_later_rotation_is_refused_or_shown() {
    let cluster = Cluster::with_program(4, None)
        .after(|_| Change::Outbox(destination("bank")))
        .after(Cluster::aggregate);
    check_edits(&cluster.after(|_| add_url("https://a.example")), &Change::Rotate);
}

#[test]
fn every_edit_of_a_split_is_refused_or_shown() {
    check_edits(&Cluster::with_program(8, Some(100)), &split());
}

#[test]
fn every_edit_of_a_change_of_sequencers_is_refused_or_shown() {
    let cluster = Cluster::with_layer2();
    check_edits(&cluster, &cluster.sequencer(Some("s0"), "new"));
}

#[test]
fn every_edit_of_a_closure_is_refused_or_shown() {
    check_edits(&Cluster::with_ring(), &lost(lost::Step::Close));
}
