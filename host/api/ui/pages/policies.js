// The policy slots by precedence, and one slot's active version, rollout and history.

import { get, post, remove } from "../api.js";
import { h } from "../dom.js";
import { NONE, count, duration, percent } from "../format.js";
import {
  hasComponent,
  inherits,
  isScoped,
  isSoaking,
  parseSlot,
  readSlots,
  rolloutState,
  scopeLabel,
  servedBy,
  slotPath,
} from "../slots.js";
import {
  action,
  badge,
  card,
  describe,
  digest,
  empty,
  facts,
  heading,
  href,
  mono,
  muted,
  notice,
  table,
  tabs,
  time,
} from "../widgets.js";
import { nodeNames } from "./agents.js";
import { trafficCard } from "./traffic.js";

const EXAMPLES = {
  balancer: "quorate policy apply load-aware --canary 5%,25%",
  failure: "quorate policy apply adaptive-retry --slot failure",
};

const STEPS = {
  "on-trial": "stage started",
  withdrawn: "rolled back",
  "rolled-back": "rolled back automatically",
};

/** The active policy of a slot, or the one that it falls back to. */
function activePolicy(policy, slots, { params }) {
  if (!inherits(policy)) return h("strong", null, policy.name);

  return [badge("inherited"), " ", servedBy(slots, policy, params)];
}

function removeButton(policy, { params }) {
  const run = async () => {
    await remove(slotPath(policy.slot));
    location.hash = href(["policies"], { ...params, slot: policy.kind });
  };
  return action("Remove", {
    question: `Remove ${policy.slot} with its history? The next wider slot will serve its work.`,
    run,
    done: `Removed ${policy.slot}.`,
    style: "danger",
  });
}

/** Each request names the epoch on display, so it fails if the slot has changed since. */
function controls(policy) {
  const { slot, rollout } = policy;
  const { name, epoch } = rollout ?? policy;
  const run = (verb) => () => post(`${slotPath(slot)}/${verb}`, { epoch });
  const promote = isSoaking(policy)
    ? { question: `End the soak period and keep ${name}?`, run: run("keep") }
    : {
        question: `Skip the remaining stages and activate ${name} on every node?`,
        run: run("promote"),
      };
  const orInherited = isScoped(policy) ? ", or else with the inherited policy" : "";
  const question =
    rollout && !isSoaking(policy)
      ? `Withdraw ${name}? ${inherits(policy) ? "The inherited policy" : policy.name} stays active.`
      : `Replace ${name} with the last version that completed its soak${orInherited}?`;
  return [
    (rollout || (epoch > 0 && !inherits(policy))) &&
      action("Roll back", {
        question,
        run: run("rollback"),
        done: `Rolled back ${name}.`,
        style: "danger",
      }),
    rollout && action("Promote", { ...promote, done: `Promoted ${name}.`, style: "primary" }),
  ];
}

function stages({ plan, stage, since }) {
  const named = plan.stages.map(({ share_ppm, span_ms }) => [
    share_ppm ? `Canary ${percent(share_ppm / 1e6)}` : "Shadow",
    span_ms,
  ]);
  const elapsed = Math.max(0, Date.now() * 1000 - since);
  const item = ([label, spanMs], index) => {
    const span = spanMs * 1000;
    const value = index < stage ? 1 : index > stage ? 0 : Math.min(1, elapsed / (span || 1));
    const note =
      index < stage
        ? "done"
        : index > stage
          ? duration(span)
          : value < 1
            ? `${duration(span - elapsed)} left`
            : "waiting for traffic";
    return h(
      "li",
      { "aria-current": index === stage && "step" },
      h("progress", { value, "aria-label": label }),
      h("strong", null, label),
      muted(` · ${note}`),
    );
  };
  return h("ol.stages", null, [...named, ["Soak", plan.soak_ms]].map(item));
}

function thresholds({ error_ppm, p99_percent, traps }, { refused_ppm } = {}) {
  const limits = [
    error_ppm != null && `errors exceed ${percent(error_ppm / 1e6)}`,
    refused_ppm != null && `refused calls exceed ${percent(refused_ppm / 1e6)}`,
    p99_percent != null && `p99 rises by more than ${p99_percent}%`,
    traps != null && `traps exceed ${traps}`,
  ].filter(Boolean);
  return limits.length ? `rolls back if ${limits.join(", or ")}` : "no automatic rollback";
}

const ERROR_MODES = {
  fallback: "Fall back: if the policy fails, the native balancer picks.",
  reject: "Reject: if the policy fails, so does the request.",
};

/** The facts of a version as it was applied. Only a balancer has an error mode. */
function settings({ kind }, applied) {
  if (!applied) return [];

  const mode = applied.rules?.on_error ?? "fallback";
  return [
    ["Configuration", applied.config ? mono(applied.config) : "None"],
    ["On error", kind === "balancer" && (ERROR_MODES[mode] ?? mode)],
  ];
}

const shareOfCalls = (field) => (arm) => (arm.calls ? (arm[field] ?? 0) / arm.calls : null);

/** The measures of a version, as `[label, value, format, whether lower is better]`. */
const MEASURES = [
  ["Decisions", (arm) => arm.choices, count],
  ["Calls routed", (arm) => arm.calls, count],
  ["Error rate", shareOfCalls("errors"), percent, true],
  ["Refused", shareOfCalls("refused"), percent, true],
  ["Latency p50", (arm) => arm.p50_us, duration, true],
  ["Latency p99", (arm) => arm.p99_us, duration, true],
  ["Traps", (arm) => arm.traps, count, true],
  ["Chose differently", (arm) => arm.differed, count],
];

function comparison(policy, arms) {
  const { rollout } = policy;
  const candidate = arms.find((arm) => arm.epoch === rollout.epoch) ?? { epoch: rollout.epoch };
  const previous = isSoaking(policy)
    ? arms.findLast((arm) => arm.epoch < rollout.epoch)
    : (arms.find((arm) => arm.epoch === policy.epoch) ?? { epoch: policy.epoch });
  const name = (arm) =>
    [rollout, policy, ...(policy.history ?? [])].find(({ epoch }) => epoch === arm.epoch)?.name ??
    (isScoped(policy) ? "inherited" : "default");
  const column = (role, arm) => [
    `${role}: ${name(arm)}`,
    ([, value, format]) => format(value(arm)),
    "number",
  ];
  const change = ([, value, , lowerIsBetter]) => {
    const [old, fresh] = [value(previous), value(candidate)];
    if (!lowerIsBetter || old == null || fresh == null || old === fresh) return NONE;
    const text = old
      ? `${fresh > old ? "+" : "−"}${Math.round(Math.abs(fresh / old - 1) * 100)}%`
      : "higher";
    return h(`span.change.${fresh > old ? "bad" : "good"}`, null, text);
  };
  return table(MEASURES, ([label]) => label, [
    ["Measure", ([label]) => label],
    previous && column(isSoaking(policy) ? "Previous" : "Active", previous),
    column("New", candidate),
    previous && ["Change", change, "number"],
  ]);
}

function slotTable(slots, selected, route) {
  const scope = (policy) =>
    h(
      "a",
      {
        href: href(["policies"], { ...route.params, slot: policy.slot }),
        "aria-current": policy === selected && "true",
      },
      scopeLabel(policy),
    );
  const rollout = (policy) => {
    if (policy.rollout) return rolloutState(policy);

    // Rolling back an active version also activates the previous one, at the same log index.
    const { history = [] } = policy;
    const latest = history.filter(({ index }) => index === history.at(-1).index);
    const step = latest.find(({ turn }) => ["withdrawn", "rolled-back"].includes(turn));
    return step ? [step.name, " ", badge(step.turn, STEPS[step.turn])] : NONE;
  };

  return card(
    "Slots",
    h("small.muted", null, "the first slot that covers a call or task serves it"),
    table(slots, (policy) => policy.slot, [
      ["Serves", scope],
      ["Active policy", (policy) => activePolicy(policy, slots, route)],
      ["Rollout", rollout],
    ]),
  );
}

async function slotCards(policy, slots, route) {
  if (policy.unset)
    return card(
      null,
      null,
      empty("Nodes use the built-in default until you apply a policy:", EXAMPLES[policy.kind]),
    );

  const { slot, rollout } = policy;
  const [nodeName, { active, candidate }, trial] = await Promise.all([
    nodeNames(),
    get(slotPath(slot)),
    rollout && get(`${slotPath(slot)}/trial`).catch((error) => ({ error })),
  ]);
  const rolling = isSoaking(policy) ? active : candidate;
  const statuses = Object.entries(policy.nodes);
  const unready = statuses.filter(([, status]) => status !== "ready");
  return [
    card(
      "Active version",
      [!rollout && controls(policy), isScoped(policy) && removeButton(policy, route)],
      facts([
        ["Serves", scopeLabel(policy)],
        [
          "Policy",
          [
            activePolicy(policy, slots, route),
            !inherits(policy) && [" ", badge(isSoaking(policy) ? "soaking" : "active")],
          ],
        ],
        [
          "Version",
          [
            `epoch ${policy.epoch}`,
            hasComponent(policy) && [", component ", digest(policy.digest)],
          ],
        ],
        ...settings(policy, active),
        [
          "Nodes",
          statuses.length > 0 && [
            `${statuses.length - unready.length} of ${statuses.length} ready`,
            unready.map(([node, status]) =>
              h("p.muted", null, `${nodeName(Number(node))}: ${status}`),
            ),
          ],
        ],
      ]),
    ),
    rollout &&
      card(
        `Rollout of ${rollout.name}`,
        [h("small.muted", null, thresholds(rollout.plan.limits, rolling?.rules)), controls(policy)],
        !isSoaking(policy) && facts(settings(policy, candidate)),
        stages(rollout),
        trial.error ? notice("bad", describe(trial.error)) : comparison(policy, trial.arms),
      ),
    card(
      "History",
      null,
      table(
        [...(policy.history ?? [])].reverse(),
        (step) => `${step.index} ${step.turn}`,
        [
          ["Step", (step) => badge(step.turn, STEPS[step.turn]), "tight"],
          ["Policy", (step) => step.name],
          ["Epoch", (step) => step.epoch],
          ["Note", (step) => step.note || NONE],
          ["When", (step) => time(step.at), "number"],
        ],
        empty("The slot has no history."),
      ),
    ),
  ];
}

export async function policies(route) {
  const wanted = parseSlot(route.params.slot ?? "") ?? parseSlot("balancer");
  const { kind } = wanted;
  const [allSlots, traffic] = await Promise.all([
    readSlots(),
    kind === "balancer" && trafficCard(route),
  ]);
  const slots = allSlots[kind];
  // The widest slot is the default. For a token that is limited to namespaces, it has a scope.
  const selected = isScoped(wanted) ? slots.find(({ slot }) => slot === wanted.slot) : slots.at(-1);

  const missing = isScoped(wanted)
    ? empty(`The slot ${wanted.slot} does not exist, or your token may not see it.`)
    : empty(
        "Your namespaces have no policy of their own. Apply one:",
        `${EXAMPLES[kind]} --for-namespace ${route.namespace}`,
      );
  const kindRoute = { ...route, params: { ...route.params, slot: kind === "failure" ? kind : "" } };
  return [
    heading("Policies", "The plugins that choose agents and handle failures, and their rollouts."),
    tabs(kindRoute, "Kinds of policies", "slot", [
      ["", "Balancer"],
      ["failure", "Failure policy"],
    ]),
    slots.length > 0 && slotTable(slots, selected, route),
    selected ? await slotCards(selected, slots, route) : card(null, null, missing),
    traffic,
  ];
}
