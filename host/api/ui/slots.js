// Policy slots: their scopes, and which of them serves given work.
//
// The rules are those of `Scopes` in host/core/dispatch/src/scopes.rs.

import { get, isLimited, segment } from "./api.js";
import { h } from "./dom.js";
import { percent } from "./format.js";
import { badge, link, mono, muted } from "./widgets.js";

const SLOT_NAME = /^(balancer|failure)(?:\/namespace=(.*?))??(?:\/capability=(.*))?$/s;
/** The names of the policies that a cluster starts with. */
const DEFAULTS = { balancer: "default", failure: "standard" };

/** Splits a slot's name into its kind and scope. Returns null for a slot that holds no policy. */
export function parseSlot(slot) {
  const [matched, kind, namespace, capability] = SLOT_NAME.exec(slot) ?? [];
  return matched ? { slot, kind, namespace, capability } : null;
}

export const slotPath = (slot) => `/v1/policies/${segment(slot)}`;
export const isScoped = ({ slot, kind }) => slot !== kind;
export const hasComponent = ({ digest }) => /[^0]/.test(digest);
/** Whether the slot has no active policy of its own. A user's policy may be named `inherited`. */
export const inherits = (policy) => isScoped(policy) && !hasComponent(policy);
export const isSoaking = (policy) => policy.rollout?.epoch === policy.epoch;

/** Orders names as the node does: by code point, and not by locale or UTF-16 unit. */
function compareNames(left = "", right = "") {
  const encoder = new TextEncoder();
  const a = encoder.encode(left);
  const b = encoder.encode(right);
  const at = a.findIndex((byte, index) => byte !== b[index]);
  return at < 0 ? a.length - b.length : a[at] - (b[at] ?? -1);
}

const byPrecedence = (a, b) =>
  (a.capability === undefined) - (b.capability === undefined) ||
  (a.namespace === undefined) - (b.namespace === undefined) ||
  compareNames(a.capability, b.capability) ||
  compareNames(a.namespace, b.namespace);

/**
 * Reads the slots of each kind, in order of precedence. The cluster's slot is `unset` until a
 * policy is applied. A token that is limited to namespaces gets only the slots that name them.
 */
export async function readSlots() {
  const { policies } = await get("/v1/policies");
  const all = policies.map((policy) => ({ ...policy, ...parseSlot(policy.slot) }));

  const ofKind = (kind) => {
    const slots = all.filter((policy) => policy.kind === kind);
    if (!isLimited() && slots.every(isScoped))
      slots.push({ slot: kind, kind, name: DEFAULTS[kind], epoch: 0, digest: "", unset: true });
    return slots.sort(byPrecedence);
  };
  return { balancer: ofKind("balancer"), failure: ofKind("failure") };
}

const covers = (policy, { namespace, capability }) =>
  (policy.namespace === undefined || policy.namespace === namespace) &&
  (policy.capability === undefined || policy.capability === capability);

/**
 * The slot whose active policy serves a scope, or work that requires one capability. For a slot
 * that inherits, this is the slot that it falls back to.
 */
const ownerOf = (slots, work) => slots.find((policy) => covers(policy, work) && !inherits(policy));

/** The slot whose rollout gets a share of this work, if any does. */
export function rolloutFor(slots, work) {
  const owner = ownerOf(slots, work);
  // A first version is tried only on the work of the policy that it is compared with.
  const isTried = (policy) =>
    inherits(policy) && policy.rollout && covers(policy, work) && ownerOf(slots, policy) === owner;

  const first = slots.find((policy) => policy === owner || isTried(policy));
  return first?.rollout && first;
}

export function scopeLabel({ namespace, capability }) {
  if (namespace && capability)
    return ["capability ", mono(capability), " in namespace ", mono(namespace)];
  if (capability) return ["capability ", mono(capability)];
  if (namespace) return ["namespace ", mono(namespace)];
  return "the cluster";
}

/** A link to a slot's page, named after its scope. */
export const slotLink = (policy, { namespace }) =>
  link(["policies"], { namespace, slot: policy.slot }, scopeLabel(policy));

/** The name of the active policy for some work, and the slot that it comes from. */
export function servedBy(slots, work, params) {
  const owner = ownerOf(slots, work);
  if (!owner) return muted("a policy that this token cannot read");

  // Such a token cannot read the capability's slot, which would take precedence.
  const isUncertain = isLimited() && work.capability && !owner.capability;
  return [
    h("strong", null, owner.name),
    " from ",
    slotLink(owner, params),
    isUncertain && muted(", unless the capability has a policy for all namespaces"),
  ];
}

/** The new version of a slot that has a rollout, and its stage. */
export function rolloutState(policy) {
  const { name, plan, stage } = policy.rollout;
  const share = plan.stages[stage]?.share_ppm;

  if (isSoaking(policy)) return [name, " ", badge("soaking")];
  return [name, " ", share ? badge("canary", `canary ${percent(share / 1e6)}`) : badge("shadow")];
}
