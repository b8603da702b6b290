//! API tokens and invitations. Each is stored under the hash of its secret, so neither the log nor
//! a backup holds anything that grants access.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::access::{
    ADMIN_ACTOR, AccessChange, AccessList, InvitationInfo, NewInvitation, NewToken, TokenInfo,
    ValidTokens,
};
use quorate_types::member::NodeRole;
use quorate_types::restriction::Restriction;
use quorate_types::{Digest, Index, NodeId, RequestError, Time};

use super::context::Ctx;
use super::table::{Item, Stored, Table};
use crate::feature_level::FEATURE_LEVEL_REVOCATIONS;
use crate::limits::check_name;
use crate::outcome::{Outcome, StepResult};
use crate::stores::{Store, Usage};

/// Tokens, each under 11 KiB. At the limit, an expired one makes way.
const TOKENS_MAX: usize = 1024;
const NAMESPACES_MAX: usize = 64;
/// The capabilities of a token for calls only, which add at most 2 KiB to it.
const CALLED_MAX: usize = 16;
/// Invitations. Those that have ended stay, to explain a refusal, until their place is needed.
const INVITATIONS_MAX: usize = 256;
/// No cluster has more members.
const USES_MAX: u32 = 64;
const WORKER_USES_MAX: u32 = 256;
const INVITATION_MS_MAX: u64 = 30 * 24 * 3600 * 1000;

/// The reason why an invitation admits no further node.
fn end_of(invitation: &InvitationInfo, now: Time) -> Option<&'static str> {
    if invitation.revoked {
        Some("was revoked")
    } else if invitation.joined.len() as u64 >= u64::from(invitation.uses) {
        Some("is used up")
    } else {
        (invitation.expires <= now).then_some("has expired")
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Access {
    /// Keyed by the hash of the secret, like the invitations.
    tokens: Table<Digest, Arc<TokenInfo>>,
    invitations: Table<Digest, Arc<InvitationInfo>>,
    /// The restrictions of invitations, under the same keys.
    restricted_invitations: Table<Digest, Arc<Restriction>>,
    /// The log index at which a token was last revoked.
    last_revocation: Table<(), Index>,
    /// The keys of the tokens that may only take backups.
    backup_tokens: Table<Digest, ()>,
    /// The capabilities of the tokens that may only call, under the same keys.
    call_tokens: Table<Digest, Arc<BTreeSet<String>>>,
}

impl Access {
    pub(super) fn new() -> Self {
        Self {
            tokens: Table::new(Item::Token),
            invitations: Table::new(Item::Invitation),
            restricted_invitations: Table::new(Item::RestrictedInvitation),
            last_revocation: Table::new(|(), index| Item::LastRevocation(index)),
            backup_tokens: Table::new(|hash, ()| Item::BackupToken(hash)),
            call_tokens: Table::new(Item::CallToken),
        }
    }

    pub(super) fn tables(&self) -> [&dyn Stored; 6] {
        [
            &self.tokens,
            &self.invitations,
            &self.restricted_invitations,
            &self.last_revocation,
            &self.backup_tokens,
            &self.call_tokens,
        ]
    }

    pub(crate) fn usage(&self) -> Usage {
        Store::Tokens.usage(self.tokens.len(), TOKENS_MAX)
    }

    fn tokens(&self) -> impl Iterator<Item = (Digest, &TokenInfo)> {
        self.tokens.iter().map(|(hash, token)| (*hash, &**token))
    }

    fn invitations(&self) -> impl Iterator<Item = (Digest, &InvitationInfo)> {
        self.invitations.iter().map(|(hash, invitation)| (*hash, &**invitation))
    }

    pub(crate) fn token(&self, hash: &Digest) -> Option<&TokenInfo> {
        self.tokens.get(hash).map(Arc::as_ref)
    }

    pub(crate) fn capabilities_of(&self, token: &Digest) -> Option<&Arc<BTreeSet<String>>> {
        self.call_tokens.get(token)
    }

    fn invitation(&self, hash: Digest) -> Option<&InvitationInfo> {
        self.invitations.get(&hash).map(Arc::as_ref)
    }

    /// The role that an invitation admits. A node without a known invitation joins as a server.
    pub(super) fn invited_role(&self, invitation: Option<Digest>) -> NodeRole {
        invitation.and_then(|hash| self.invitation(hash)).map_or(NodeRole::Server, |one| one.role)
    }

    pub(super) fn restriction_of(&self, invitation: Digest) -> Option<&Arc<Restriction>> {
        self.restricted_invitations.get(&invitation)
    }

    pub(crate) fn last_revocation(&self) -> Option<Index> {
        self.last_revocation.get(&()).copied()
    }

    pub(crate) fn list(&self) -> AccessList {
        let mut tokens: Vec<_> = self.tokens().map(|(_hash, token)| token.clone()).collect();
        tokens.sort_by(|one, other| one.name.cmp(&other.name));
        let mut invitations: Vec<_> = self.invitations().map(|(_hash, one)| one.clone()).collect();
        invitations.sort_by_key(|invitation| invitation.created);
        let restricted = self.restricted_invitations.iter();
        let restrictions = restricted.map(|(hash, it)| (hash.short(), Restriction::clone(it)));

        let for_backups = self.backup_tokens.keys().filter_map(|hash| self.token(hash));
        let backup_tokens = for_backups.map(|token| token.name.clone()).collect();
        let for_calls = self.call_tokens.iter().filter_map(|(hash, capabilities)| {
            Some((self.token(hash)?.name.clone(), BTreeSet::clone(capabilities)))
        });
        AccessList {
            tokens,
            invitations,
            restrictions: restrictions.collect(),
            backup_tokens,
            call_tokens: for_calls.collect(),
        }
    }

    /// The tokens that the latest revocation has left, and those created since.
    pub(crate) fn valid_tokens(&self) -> Option<ValidTokens> {
        let revoked_at = self.last_revocation()?;
        Some(ValidTokens { revoked_at, hashes: self.tokens.keys().copied().collect() })
    }

    pub(super) fn change(&mut self, cx: &Ctx<'_>, change: AccessChange) -> StepResult {
        let now = cx.at.civil;
        match change {
            AccessChange::CreateToken(token) => return self.create_token(now, token),
            AccessChange::CreateBackupToken(token) => {
                let hash = token.hash;
                let created = self.create_token(now, token)?;
                self.backup_tokens.insert(hash, ());
                return Ok(created);
            }
            AccessChange::CreateCallToken(token, capabilities) => {
                check_called(&capabilities)?;

                let hash = token.hash;
                let created = self.create_token(now, token)?;
                self.call_tokens.insert(hash, capabilities);
                return Ok(created);
            }
            AccessChange::Invite(new) => return self.invite(now, new, NodeRole::Server),
            AccessChange::InviteWorkers(new) => return self.invite(now, new, NodeRole::Worker),
            AccessChange::InviteRestricted(new, restriction) => {
                restriction.check().map_err(RequestError::Invalid)?;
                let is_new = self.invitation(new.hash).is_none();
                let invited = self.invite(now, new, NodeRole::Worker)?;
                if is_new {
                    self.restricted_invitations.insert(new.hash, restriction);
                }
                return Ok(invited);
            }
            AccessChange::RevokeToken(name) => {
                let found = self.tokens().find(|(_hash, token)| token.name == name);
                let (hash, _token) =
                    found.ok_or_else(|| RequestError::NotFound(format!("token `{name}`")))?;
                self.remove_token(&hash);
                if cx.level >= FEATURE_LEVEL_REVOCATIONS {
                    self.last_revocation.insert((), cx.at.index);
                }
            }
            AccessChange::RevokeInvitation(id) => {
                let found = self.invitations().find(|(_hash, one)| one.id == id);
                let (hash, one) =
                    found.ok_or_else(|| RequestError::NotFound(format!("invitation `{id}`")))?;
                let revoked = InvitationInfo { revoked: true, ..one.clone() };
                self.invitations.insert(hash, revoked);
            }
        }
        Ok(Outcome::Done)
    }

    fn create_token(&mut self, now: Time, token: NewToken) -> StepResult {
        check_token(&token)?;
        let NewToken { name, role, namespaces, ttl_ms, hash } = token;
        let same_name = self.tokens().find(|(_hash, token)| token.name == name);
        let replaced = match same_name {
            Some((known, token)) if known == hash => return Ok(Outcome::Token(token.clone())),
            _ if self.token(&hash).is_some() => {
                return Err(RequestError::Conflict("another token has the same secret".to_owned()));
            }
            Some((known, token)) if token.is_expired(now) => Some(known),
            Some(_live) => {
                return Err(RequestError::Conflict(format!(
                    "token `{name}` already exists; choose another name, or revoke it first"
                )));
            }
            None if self.tokens.len() < TOKENS_MAX => None,
            None => {
                let expired = self.tokens().find(|(_hash, token)| token.is_expired(now));
                Some(expired.ok_or_else(|| full("tokens", TOKENS_MAX))?.0)
            }
        };
        if let Some(replaced) = replaced {
            self.remove_token(&replaced);
        }
        let expires = ttl_ms.map(|ms| now + Duration::from_millis(ms));
        let token = TokenInfo { name, role, namespaces, created: now, expires };
        self.tokens.insert(hash, token.clone());
        Ok(Outcome::Token(token))
    }

    fn remove_token(&mut self, hash: &Digest) {
        self.tokens.remove(hash);
        self.backup_tokens.remove(hash);
        self.call_tokens.remove(hash);
    }

    fn invite(
        &mut self,
        now: Time,
        NewInvitation { hash, uses, ttl_ms }: NewInvitation,
        role: NodeRole,
    ) -> StepResult {
        let most = if role.is_worker() { WORKER_USES_MAX } else { USES_MAX };
        if !(1..=most).contains(&uses) {
            return Err(RequestError::Invalid(format!(
                "an invitation has 1 to {most} uses, not {uses}"
            )));
        }
        if !(1..=INVITATION_MS_MAX).contains(&ttl_ms) {
            return Err(RequestError::Invalid(
                "an invitation lasts between 1 ms and 30 days".to_owned(),
            ));
        }
        if let Some(known) = self.invitation(hash) {
            return Ok(Outcome::Invitation(known.clone()));
        }
        if self.invitations.len() >= INVITATIONS_MAX {
            let ended = self.invitations().filter(|(_hash, one)| end_of(one, now).is_some());
            let oldest = ended.min_by_key(|(_hash, one)| one.created);
            let (oldest, _one) = oldest.ok_or_else(|| full("invitations", INVITATIONS_MAX))?;
            self.invitations.remove(&oldest);
            self.restricted_invitations.remove(&oldest);
        }
        let expires = now + Duration::from_millis(ttl_ms);
        let invitation = InvitationInfo {
            id: hash.short(),
            uses,
            joined: Vec::new(),
            created: now,
            expires,
            revoked: false,
            role,
        };
        self.invitations.insert(hash, invitation.clone());
        Ok(Outcome::Invitation(invitation))
    }

    /// Checks that an invitation is valid for a new node, or has already admitted `member`.
    pub(super) fn check_invitation(
        &self,
        hash: Digest,
        member: Option<NodeId>,
        now: Time,
    ) -> Result<(), RequestError> {
        let reason = match self.invitation(hash) {
            None => "this cluster has no such invitation".to_owned(),
            Some(one) if !one.revoked && member.is_some_and(|id| one.joined.contains(&id)) => {
                return Ok(());
            }
            Some(one) => match end_of(one, now) {
                Some(end) => format!("invitation {} {end}", one.id),
                None => return Ok(()),
            },
        };
        Err(RequestError::Denied(format!(
            "{reason}; create a new join token with `quorate cluster invite`"
        )))
    }

    pub(super) fn revoke_open_invitations(&mut self, now: Time) {
        for (hash, one) in self.invitations.clone().iter() {
            if end_of(one, now).is_none() {
                let revoked = InvitationInfo { revoked: true, ..InvitationInfo::clone(one) };
                self.invitations.insert(*hash, revoked);
            }
        }
    }

    pub(super) fn use_invitation(&mut self, hash: Digest, node: NodeId) {
        if let Some(mut invitation) = self.invitation(hash).cloned() {
            invitation.joined.push(node);
            self.invitations.insert(hash, invitation);
        }
    }

    pub(super) fn clear_invitations(&mut self) {
        self.invitations.clear();
        self.restricted_invitations.clear();
    }

    pub(super) fn restore_token(&mut self, hash: Digest, token: Arc<TokenInfo>) {
        self.tokens.insert(hash, token);
    }

    pub(super) fn restore_backup_token(&mut self, hash: Digest) {
        self.backup_tokens.insert(hash, ());
    }

    pub(super) fn restore_call_token(&mut self, hash: Digest, capabilities: Arc<BTreeSet<String>>) {
        self.call_tokens.insert(hash, capabilities);
    }

    pub(super) fn restore_invitation(&mut self, hash: Digest, invitation: Arc<InvitationInfo>) {
        self.invitations.insert(hash, invitation);
    }

    pub(super) fn restore_restriction(&mut self, hash: Digest, restriction: Arc<Restriction>) {
        self.restricted_invitations.insert(hash, restriction);
    }

    pub(super) fn restore_revocation(&mut self, index: Index) {
        self.last_revocation.insert((), index);
    }
}

fn check_token(NewToken { name, namespaces, ttl_ms, .. }: &NewToken) -> Result<(), RequestError> {
    check_name("the token's name", name)?;
    namespaces.iter().try_for_each(|namespace| check_name("namespace", namespace))?;
    let reason = if name.eq_ignore_ascii_case(ADMIN_ACTOR) {
        format!(
            "the name `{ADMIN_ACTOR}` belongs to the token in the nodes' config; choose another"
        )
    } else if name.trim() != name || name.chars().any(char::is_control) {
        format!("the token's name {name:?} has control characters or surrounding blanks")
    } else if namespaces.len() > NAMESPACES_MAX {
        format!("a token has at most {NAMESPACES_MAX} namespaces")
    } else if *ttl_ms == Some(0) {
        "a token's TTL must not be zero; leave it out for a token that never expires".to_owned()
    } else {
        return Ok(());
    };
    Err(RequestError::Invalid(reason))
}

fn check_called(capabilities: &BTreeSet<String>) -> Result<(), RequestError> {
    let count = capabilities.len();
    if !(1..=CALLED_MAX).contains(&count) {
        let reason = format!("a token for calls has 1 to {CALLED_MAX} capabilities, not {count}");
        return Err(RequestError::Invalid(reason));
    }
    capabilities.iter().try_for_each(|name| check_name("a capability", name))
}

fn full(what: &str, limit: usize) -> RequestError {
    let what = format!("the cluster's list of {what} ({limit} at most)");
    RequestError::Full { what, next: "revoke one that is no longer used".to_owned() }
}
