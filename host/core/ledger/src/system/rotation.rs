//! The record of the cluster secret's rotation (feature level 24). It holds only ids of secrets.

use quorate_types::rotation::{Phase, Rotation, RotationStep, SecretId};
use quorate_types::{RequestError, Time};

use super::System;
use crate::outcome::{Outcome, StepResult};

/// Retired ids. A server that was offline for more rotations than this must be replaced.
const RETIRED_MAX: usize = 64;

fn conflict<T>(reason: String) -> Result<T, RequestError> {
    Err(RequestError::Conflict(reason))
}

impl System {
    pub(crate) fn rotation(&self) -> Option<&Rotation> {
        self.tables.rotation.get(&()).map(|rotation| &**rotation)
    }

    /// Whether the step has already been taken, so that a repetition changes nothing.
    pub(super) fn has_rotated(&self, step: RotationStep) -> bool {
        let (new, phase) = match step {
            RotationStep::Start { new, .. } => (new, Phase::Trust),
            RotationStep::Enter(new, phase) => (new, phase),
        };
        self.rotation().is_some_and(|it| {
            it.new == new && (it.phase == phase || (phase..Phase::Abort).contains(&it.phase))
        })
    }

    pub(super) fn rotate_secret(&mut self, now: Time, step: RotationStep) -> StepResult {
        if self.has_rotated(step) {
            return Ok(Outcome::Done);
        }
        let mut rotation = match step {
            RotationStep::Start { old, new } => self.started(now, old, new)?,
            RotationStep::Enter(new, phase) => self.entered(now, new, phase)?,
        };
        rotation.retired.drain(..rotation.retired.len().saturating_sub(RETIRED_MAX));
        if rotation.phase == Phase::Retire {
            self.revoke_open_invitations(now);
        }
        self.tables_mut().rotation.insert((), rotation);
        Ok(Outcome::Done)
    }

    fn started(&self, now: Time, old: SecretId, new: SecretId) -> Result<Rotation, RequestError> {
        let mut rotation = Rotation::new(old, new, now);
        if let Some(last) = self.rotation() {
            if last.is_open() {
                return conflict(format!(
                    "a rotation to secret {} is in the phase `{}`; finish or abort it first",
                    last.new, last.phase
                ));
            }
            rotation.retired.clone_from(&last.retired);
            // The operator has replaced that secret by hand.
            rotation.retired.extend(last.secrets().iter().filter(|id| *id != old));
        }
        if rotation.retired.contains(&old) {
            return conflict(format!("the server still uses the retired secret {old}; try again"));
        }
        if new == old || rotation.retired.contains(&new) {
            return conflict(format!("the cluster has used secret {new} before; create a new one"));
        }
        Ok(rotation)
    }

    fn entered(&self, now: Time, new: SecretId, phase: Phase) -> Result<Rotation, RequestError> {
        let Some(mut rotation) = self.rotation().filter(|it| it.new == new).cloned() else {
            return conflict(format!("no rotation to secret {new} is in progress"));
        };
        match (rotation.phase, phase) {
            (Phase::Trust, Phase::Issue) => {}
            (Phase::Trust | Phase::Issue, Phase::Abort) => rotation.retired.push(new),
            (Phase::Issue, Phase::Retire) => {
                let mut secrets = self.tables.secrets.iter();
                if let Some((id, _)) = secrets.find(|(_, it)| it.value.key_id == rotation.old.0) {
                    return conflict(format!(
                        "secret `{}` in namespace `{}` still uses the old key; try again, or set \
                         or remove it",
                        id.name, id.namespace
                    ));
                }
                rotation.retired.push(rotation.old);
            }
            (from, to) => {
                return conflict(format!("the phase `{to}` cannot follow the phase `{from}`"));
            }
        }
        (rotation.phase, rotation.updated) = (phase, now);
        Ok(rotation)
    }
}
