//! Checks that the Grafana dashboard and the alerts use only documented metrics.

use crate::tree::read;
use serde_json::Value;
use std::collections::BTreeSet;

fn documented_metrics() -> BTreeSet<String> {
    let table = |process| read(&format!("crates/cli/src/command/explain/{process}-metrics.tsv"));
    let name = |line: &str| Some(line.split_once('\t')?.0.to_owned());
    ["replica", "sequencer"].map(table).concat().lines().filter_map(name).collect()
}

#[test]
fn the_dashboard_shows_only_documented_metrics() {
    let known = documented_metrics();
    let dashboard: Value =
        serde_json::from_str(&read("examples/deploy/grafana/quorate.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let expressions: Vec<&str> = targets.map(|target| target["expr"].as_str().unwrap()).collect();
    assert!(expressions.len() >= 10, "only {} expressions were seen", expressions.len());
    for expression in expressions {
        let used = metrics_in(expression);
        assert!(!used.is_empty(), "{expression}");
        for metric in used {
            assert!(known.contains(metric), "`quorate explain` does not know {metric}");
        }
    }
    let ids: BTreeSet<_> = panels.iter().map(|panel| panel["id"].as_u64().unwrap()).collect();
    assert_eq!(ids.len(), panels.len(), "two panels have the same id");
}

/// Returns the names of Quorate's metrics in an expression.
fn metrics_in(expression: &str) -> BTreeSet<&str> {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    expression.split(is_separator).filter(|word| word.starts_with("quorate_")).collect()
}

#[test]
fn alerts_use_documented_metrics_of_a_single_replica() {
    let known = documented_metrics();
    let rules = read("examples/deploy/prometheus/quorate.rules.yaml");
    let values = |key: &str| -> Vec<&str> {
        rules.lines().filter_map(|line| line.trim_start().strip_prefix(key)).collect()
    };
    let (alerts, expressions) = (values("- alert: "), values("expr: "));
    assert!(alerts.len() >= 10 && alerts.len() == expressions.len(), "{alerts:?}");
    assert_eq!(alerts.len(), values("summary: ").len(), "an alert has no summary");
    for expression in expressions {
        let used = metrics_in(expression);
        assert!(!used.is_empty() || expression.starts_with("up{"), "{expression}");
        for metric in used {
            assert!(known.contains(metric), "`quorate explain` does not know {metric}");
        }
        let aggregations = ["sum", "count", "avg", "min(", "max("];
        assert!(
            !aggregations.iter().any(|name| expression.contains(name)),
            "{expression} combines several replicas"
        );
    }
}
