//! Lists the faults of this member, for its status and its metrics.

use super::backend::Node;
use quorate_gateway::{Audience, InstanceStatus, Problem};
use quorate_system::metrics::Exposition;

impl Node {
    pub(super) fn problems(&self, instance: Option<&InstanceStatus>) -> Vec<Problem> {
        Vec::from_iter(instance.and_then(Problem::of_instance))
    }

    pub(super) fn write_problem_metrics(&self, metrics: &mut Exposition) {
        let problems = self.problems(self.instance(Audience::Operators).as_ref());
        let samples = problems.iter().map(|problem| (problem.code.as_str(), 1));
        metrics.gauges("problem", "1 for each problem in the status", "code", samples);
    }
}
