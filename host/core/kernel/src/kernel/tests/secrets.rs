//! Secrets on one server. `worker_nodes` tests their delivery to other nodes.

use quorate_signing::secret_cipher::{SecretCipher, SecretKeys};
use quorate_types::deployment::{DeploymentName, DeploymentRequest, DeploymentSpec};
use quorate_types::idempotency::Idempotency;
use quorate_types::queue::ScopedName;
use quorate_types::rotation::{Phase, RotationStep, SecretId};
use quorate_types::secret::{EncryptedSecret, SecretRequest, SecretValue, SecretValues};

use super::*;
use crate::Hosting;

pub(super) fn keys(seeds: &[u8]) -> SecretKeys {
    seeds.iter().map(|seed| SecretCipher::from_seed(&[*seed; 32])).collect()
}

fn deployment() -> DeploymentName {
    DeploymentName::new("default", "cry")
}

pub(super) fn encrypt(name: &str, text: &str) -> TypedRequest<EncryptedSecret> {
    let value = SecretValue::new(text.as_bytes()).expect("valid");
    op::encrypt_secret(ScopedName::new("default", name), value)
}

pub(super) fn set(name: &str, value: EncryptedSecret) -> Request {
    Request::Secret(SecretRequest::Set(ScopedName::new("default", name), value))
}

pub(super) fn fetch() -> TypedRequest<SecretValues> {
    op::fetch_secrets(deployment())
}

pub(super) fn deploy(change: impl FnOnce(&mut DeploymentSpec)) -> Request {
    let mut spec = Box::<DeploymentSpec>::default();
    change(&mut spec);
    Request::Deployment(DeploymentRequest::Deploy(deployment(), Digest::of(b"code"), spec))
}

fn deploy_with_setting(value: &str) -> Request {
    deploy(|spec| spec.env = [("MODEL".to_owned(), value.to_owned())].into())
}

/// A node with one replica, which names the secret `KEY`.
fn node() -> Harness {
    let mut env = Harness::with_agents(&[]);
    env.group(&[1], &[]);
    let value = env.ask(encrypt("KEY", "first"));
    env.reply(set("KEY", value));
    env.reply(deploy(|spec| spec.secrets = ["KEY".to_owned()].into()));
    env.advance(SECOND);
    env
}

#[test]
fn changed_variables_replace_instances_without_ending_work() {
    let mut env = node();
    let task = env.submit("cry");
    let value = env.ask(encrypt("KEY", "second"));
    for (request, is_replaced) in [
        (set("KEY", value), true),
        (deploy(|_without_the_secret| {}), true),
        (deploy_with_setting("small"), true),
        (deploy_with_setting("small"), false),
        (deploy_with_setting("large"), true),
    ] {
        env.hosting.clear();
        env.reply(request.clone());
        env.advance(SECOND);
        assert_eq!(matches!(env.hosting[..], [Hosting::Add { .. }]), is_replaced, "{request:?}");
    }
    env.finish_all(&Ok(Payload::default()));
    let view = env.ledger().task(task).expect("a task");
    assert_eq!((view.state, view.attempts), (TaskState::Completed, 1));
}

#[test]
fn secret_under_another_key_must_be_set_again() {
    let mut env = node();
    env.kernel.state.config.secret_keys = keys(&[]);
    assert!(env.error(encrypt("KEY", "second").request).to_string().contains("secret_file"));
    env.kernel.state.config.secret_keys = keys(&[2]);
    assert!(env.error(fetch().request).to_string().contains("another cluster secret"));
    let value = env.ask(encrypt("KEY", "second"));
    env.reply(set("KEY", value));
    assert_eq!(env.ask(fetch())["KEY"].expose(), "second");
}

#[test]
fn requests_that_could_log_plaintext_or_garbage_are_refused() {
    let mut env = node();
    let index = env.index(GroupId::SYSTEM);
    let value = env.ask(encrypt("KEY=hunter2", "first"));
    let key = Idempotency { key: Digest::of(b"key"), request: Digest::of(b"request"), owner: None };
    for request in [
        set("KEY=hunter2", value.clone()),
        set("KEY", value),
        Request::Secret(SecretRequest::Remove(ScopedName::new("default", "KEY=hunter2"))),
        deploy(|spec| spec.secrets = ["KEY=hunter2".to_owned()].into()),
        Request::Keyed(key, Box::new(fetch().request)),
    ] {
        assert!(!env.error(request).to_string().contains("hunter2"));
    }
    assert_eq!(env.index(GroupId::SYSTEM), index);
}

#[test]
fn rotation_reencrypts_every_secret_without_replacing_instances() {
    let mut env = node();
    let [old, new] = [1, 2].map(|seed| SecretId(SecretCipher::from_seed(&[seed; 32]).key_id()));
    let rotate = |step| Request::Secret(SecretRequest::Rotate(step));
    let reencrypt = || Request::Secret(SecretRequest::Reencrypt);
    for name in (0..40).map(|number| format!("OTHER_{number}")) {
        let value = env.ask(encrypt(&name, "other"));
        env.reply(set(&name, value));
    }
    let late = env.ask(encrypt("LATE", "late"));
    env.hosting.clear();
    env.reply(rotate(RotationStep::Start { old, new }));
    assert!(matches!(env.error(reencrypt()), RequestError::NotFound(_)));
    env.reply(rotate(RotationStep::Enter(new, Phase::Issue)));
    // A server that was offline can become the leader before it has the new secret.
    assert!(matches!(env.error(fetch().request), RequestError::Unavailable(_)));

    env.kernel.state.config.secret_keys = keys(&[1, 2]);
    env.reply(reencrypt());
    let retire = || rotate(RotationStep::Enter(new, Phase::Retire));
    assert!(env.error(retire()).to_string().contains("still uses the old key"));
    env.reply(reencrypt());
    env.reply(retire());
    env.reply(set("LATE", late));
    assert!(env.ledger().secrets().all(|(_id, value)| value.key_id == new.0));

    env.kernel.state.config.secret_keys = keys(&[2]);
    env.advance(SECOND);
    assert_eq!(env.ask(fetch())["KEY"].expose(), "first");
    assert!(env.hosting.is_empty());
}
