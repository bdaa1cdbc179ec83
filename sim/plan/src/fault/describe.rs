//! Describes faults and their targets. Descriptions are derived from the serialized form, so new
//! faults need no code here.

use super::{Fault, Target};
use detcd_timeline::format_duration;
use serde::de::DeserializeOwned;
use serde_json::Value;

const TARGET_FIELDS: [&str; 3] = ["target", "from", "to"];

/// The members that a fault hits, sorted. `resolve` turns a target, such as the leader, into a
/// member. An empty list means all members.
pub fn affected_members(fault: &Fault, resolve: impl Fn(Target) -> usize) -> Vec<usize> {
    let fields = fields(fault);
    let mut members = Vec::new();
    for name in TARGET_FIELDS {
        if let Some(target) = parse_field(&fields, name) {
            members.push(resolve(target));
        }
    }
    for (from, to) in links(&fields) {
        members.extend([from, to]);
    }

    members.sort_unstable();
    members.dedup();
    members
}

/// Whether one of the fault's targets is [`Target::Trigger`].
pub(crate) fn targets_trigger(fault: &Fault) -> bool {
    fields(fault).iter().any(|(name, value)| is_trigger(name, value))
}

fn is_trigger(name: &str, value: &Value) -> bool {
    TARGET_FIELDS.contains(&name) && value == "trigger"
}

/// A copy of the fault in which `member` replaces every [`Target::Trigger`].
pub fn with_trigger(fault: &Fault, member: usize) -> Fault {
    let mut fields = fields(fault);
    for (_, value) in fields.iter_mut().filter(|(name, value)| is_trigger(name, value)) {
        *value = serde_json::json!({ "member": member });
    }
    serde_json::from_value(fields.into_iter().collect()).expect("member should be a valid target")
}

/// A short text for a fault that hits `members`, such as `kill m2, down 4.00 s`.
pub fn describe(fault: &Fault, members: &[usize]) -> String {
    let fields = fields(fault);
    let mut text = fault.class().replace('-', " ");

    let links = links(&fields);
    for (from, to) in &links {
        text += &format!(" m{from}>m{to}");
    }
    if !members.is_empty() && links.is_empty() {
        text += &format!(" {}", names(members));
    }
    if let Some(instance) = parse_field::<String>(&fields, "instance") {
        text += &format!(" {instance}");
    }

    for (name, value) in &fields {
        if let Some(detail) = describe_field(name, value) {
            text += &format!(", {detail}");
        }
    }
    text
}

/// The text for one field of a fault, or `None` if the field is not worth showing.
fn describe_field(name: &str, value: &Value) -> Option<String> {
    match (name, value) {
        // `describe` has already named the class, and the members or links.
        ("fault" | "target" | "from" | "to" | "links" | "shape" | "instance", _) => None,
        ("rpc", Value::String(any)) if any == "any" => Some("at an RPC".to_string()),
        ("rpc", Value::String(kind)) => Some(format!("at a {kind}")),
        (_, Value::Number(number)) if name.ends_with("_ms") => {
            let ms = number.as_i64().unwrap_or_default();
            if ms == 0 {
                return None;
            }
            let sign = if ms < 0 { "-" } else { "" };
            let name = name.trim_end_matches("_ms").replace('_', " ");
            Some(format!("{name} {sign}{}", format_duration(ms.unsigned_abs() * 1_000)))
        }
        (_, Value::Null | Value::Bool(false)) => None,
        (_, Value::Bool(true)) => Some(name.replace('_', " ")),
        ("direction", Value::String(text)) if text == "both" => Some("both ways".to_string()),
        ("direction", Value::String(in_or_out)) => Some(format!("{in_or_out}bound")),
        (_, Value::String(text)) => Some(text.clone()),
        _ => Some(format!("{} {value}", name.replace('_', " "))),
    }
}

/// The names and values of a fault's fields, as a plan file has them.
fn fields(fault: &Fault) -> Vec<(String, Value)> {
    match serde_json::to_value(fault) {
        Ok(Value::Object(map)) => map.into_iter().collect(),
        other => unreachable!("a fault is a table: {other:?}"),
    }
}

/// The value of the field `name`, if there is one and it is a `T`.
fn parse_field<T: DeserializeOwned>(fields: &[(String, Value)], name: &str) -> Option<T> {
    let (_, value) = fields.iter().find(|(field, _)| field == name)?;
    serde_json::from_value(value.clone()).ok()
}

fn links(fields: &[(String, Value)]) -> Vec<(usize, usize)> {
    parse_field(fields, "links").unwrap_or_default()
}

/// Lists members as `m0, m2`.
pub fn names(members: &[usize]) -> String {
    let names: Vec<String> = members.iter().map(|member| format!("m{member}")).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::{Direction, Shape};

    #[test]
    fn fault_description_includes_target_and_duration() {
        let kill = Fault::Kill { target: Target::Leader, down_ms: 4_000 };
        let members = affected_members(&kill, |_| 2);

        assert_eq!(members, [2]);
        assert_eq!(describe(&kill, &members), "kill m2, down 4.00 s");
    }

    #[test]
    fn zero_duration_is_omitted() {
        let restart = Fault::Kill { target: Target::Leader, down_ms: 0 };

        assert_eq!(describe(&restart, &[2]), "kill m2");
    }

    #[test]
    fn description_includes_sign_direction_and_other_fields() {
        let jump = Fault::ClockJump { target: Target::Member(1), by_ms: -10_785 };
        let isolate =
            Fault::Isolate { target: Target::OldLeader, direction: Direction::In, for_ms: 249 };
        let loss = Fault::Loss { links: vec![], per_mille: 50, for_ms: 700 };

        assert_eq!(describe(&jump, &[1]), "clock jump m1, by -10.78 s");
        assert_eq!(describe(&isolate, &[0]), "isolate m0, inbound, for 249 ms");
        assert_eq!(describe(&loss, &[]), "loss, for 700 ms, per mille 50");
    }

    #[test]
    fn link_fault_affects_both_ends_and_lists_its_links() {
        let cut = Fault::CutLinks { shape: Shape::Halves, links: vec![(0, 2), (2, 1)], for_ms: 9 };
        let members = affected_members(&cut, |_| unreachable!("no target"));

        assert_eq!(members, [0, 1, 2]);
        assert_eq!(describe(&cut, &members), "cut links m0>m2 m2>m1, for 9 ms");
    }
}
