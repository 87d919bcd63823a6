//! The parts that every role has, as the sequencer lends them to its current role.

use super::{
    context::Context, handover::Handover, instance::Instance, offers::Offers, peer::Peer,
    poster::Poster, reader::Reader, tail::Tail,
};

pub(crate) struct Parts<'a> {
    pub(super) handover: &'a mut Handover,
    pub(super) offers: &'a mut Offers,
    pub(super) poster: &'a mut Poster,
    pub(super) instance: &'a mut Instance,
    pub(super) peer: &'a mut Peer,
    pub(super) tail: &'a mut Tail,
    pub(super) base: &'a mut Reader,
    pub(super) cx: &'a mut Context,
}
