//! The grant that each route of the API needs when a worker from source calls it.

use quorate_types::TaskId;

use crate::agent::node::grants::{Grant, Grants};

/// Checks a request of an instance that is running `task`. The error names the missing grant.
pub(super) fn check(grants: Grants, task: Option<TaskId>, path: &str) -> Result<(), String> {
    match needed(task, path) {
        Some(grant) if !grants.has(grant) => {
            Err(format!("a request to {path} needs the grant `{}`", grant.name()))
        }
        Some(_) | None => Ok(()),
    }
}

/// The API neither merges slashes nor resolves `..`, so it routes a path as this function reads it.
fn needed(task: Option<TaskId>, path: &str) -> Option<Grant> {
    let is_own = |id: &str| task.is_some_and(|task| id.parse::<TaskId>().ok() == Some(task));
    let segments: Vec<&str> = path.split('/').skip(1).collect();

    match segments[..] {
        ["v1", "tasks:cancelling"] => None,
        ["v1", "tasks", id, action] if is_own(id) => match action {
            "complete" | "fail" | "defer" | "pause" | "renew" | "progress" | "output" => None,
            "journal" | "state" | "events" => Some(Grant::Journal),
            _ => Some(Grant::Api),
        },
        ["v1", "blobs"] | ["v1", "blobs", _] => Some(Grant::Blobs),
        _ => Some(Grant::Api),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_attempt_needs_no_grant() {
        let own = TaskId(7);
        let needs = |path: String| needed(Some(own), &path);

        assert_eq!(needs(format!("/v1/tasks/{own}/complete")), None);
        assert_eq!(needs(format!("/v1/tasks/{own}/journal")), Some(Grant::Journal));
        assert_eq!(needs("/v1/blobs".to_owned()), Some(Grant::Blobs));
        for other in [
            format!("/v1/tasks/{}/complete", TaskId(8)),
            format!("/v1/tasks/{own}/complete/../../../kv/a"),
            "/v1/tasks:journal".to_owned(),
            "/v1/kv/blobs".to_owned(),
        ] {
            assert_eq!(needs(other), Some(Grant::Api));
        }
        assert_eq!(needed(None, &format!("/v1/tasks/{own}/complete")), Some(Grant::Api));
    }
}
