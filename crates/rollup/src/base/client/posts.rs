//! Posts batches, steps and evidence until the base layer answers.
//!
//! The base layer skips a batch that overtakes its predecessor. So a post that waits behind another
//! goes only where that one has gone, and the answers are delivered in the order of the posts.

use super::{
    context::{Context, Heard},
    order::{Query, base_answer},
};
use crate::port::Input;
use bytes::Bytes;
use std::collections::VecDeque;

/// The most pieces of evidence in flight. One is enough to ban the other sequencer.
const CONVICTIONS_MAX: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Posts {
    /// The sequencer has at most two posts open.
    posts: VecDeque<Post>,
    convictions: Vec<Query>,
}

#[derive(Debug)]
struct Post {
    number: u64,
    query: Query,
    is_following: bool,
    answer: Option<Input>,
}

impl Posts {
    pub(super) fn push(&mut self, cx: &mut Context, number: u64, path: &str, body: Bytes) {
        let query = Query::new(cx, "POST", path, body);
        self.posts.push_back(Post { number, query, is_following: false, answer: None });
    }

    pub(super) fn convict(&mut self, cx: &mut Context, evidence: Bytes) {
        let is_new = self.convictions.iter().all(|query| *query.body() != evidence);
        if is_new && self.convictions.len() < CONVICTIONS_MAX {
            self.convictions.push(Query::new(cx, "POST", "convict", evidence));
        }
    }

    pub(super) fn restart(&mut self, cx: &mut Context) {
        let posts = self.posts.iter_mut().map(|post| &mut post.query);
        posts.chain(&mut self.convictions).for_each(|query| query.restart(cx));
    }

    pub(super) fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) {
        for post in self.posts.iter_mut().filter(|post| post.answer.is_none()) {
            post.answer = post.query.receive(cx, heard, base_answer).map(|(answer, proven)| {
                Input::PostAnswered { post: post.number, answer, proof: Box::new(proven.proof) }
            });
        }
        while let Some(answer) = self.posts.front_mut().and_then(|post| post.answer.take()) {
            self.posts.pop_front();
            cx.deliver(answer);
        }
        self.send(cx);
        self.convictions.retain_mut(|query| query.poll(cx, heard, base_answer).is_none());
    }

    fn send(&mut self, cx: &mut Context) {
        let mut open = self.posts.iter_mut().filter(|post| post.answer.is_none());
        let Some(first) = open.next() else { return };
        if std::mem::take(&mut first.is_following) {
            first.query.stop_following(cx);
        }
        first.query.send(cx);
        for post in open {
            post.is_following = true;
            if let Some(replica) = first.query.last_holder() {
                post.query.follow(cx, replica);
            }
        }
    }
}
