#!/bin/sh
# The complete flow on a local cluster. complete-flow.md explains each step.
# Needs quorate, curl and pgrep on the PATH. Everything is removed at the end.
set -eu

dir=$(mktemp -d)
dev='' nodes='' others=''
finish() {
    kill -CONT $nodes 2>/dev/null || true
    kill $others $dev 2>/dev/null || true
    wait
    rm -rf "$dir"
}
trap finish EXIT
trap 'exit 130' INT TERM

step() { printf '\n== %s\n' "$1"; }
# Prints the first value of a JSON field on standard input.
field() { grep -o "\"$1\": *\"\{0,1\}[^\",}]*" | head -n 1 | sed 's/^[^:]*: *"\{0,1\}//'; }
# Sends JSON to the API.
post() { curl -fsS -H "Authorization: Bearer $QUORATE_TOKEN" -H 'Content-Type: application/json' "$QUORATE_URL/v1/$1" -d "$2"; }
# Repeats a command until its output matches a pattern, and prints the matching lines.
await() {
    pattern=$1 tries=0
    shift
    until "$@" 2>"$dir/errors" | grep -- "$pattern"; do
        tries=$((tries + 1))
        [ "$tries" -lt 600 ] || { echo "gave up waiting for '$pattern' from: $*" | cat - "$dir/errors" >&2; exit 1; }
        sleep 0.1
    done
}

step 'Start a cluster'
export QUORATE_CONTEXT="$dir/context.json"
quorate dev --nodes 4 --data "$dir/cluster" -o json >"$dir/dev.json" 2>"$dir/dev.log" &
dev=$!
await token cat "$dir/dev.json" >/dev/null
set -- $(grep -o 'http://[^"]*' "$dir/dev.json")
node3_url=$3
export QUORATE_URL="$1" QUORATE_TOKEN="$(field token <"$dir/dev.json")"
nodes=$(pgrep -P "$dev" -f node.toml)
quorate member ls

step 'Register agents'
busy=$(post agents '{"name": "reviewer-1", "capabilities": ["review", "rust"], "slots": 1}' | field id)
idle=$(post agents '{"name": "reviewer-2", "capabilities": ["review", "rust"], "slots": 1}' | field id)
echo "registered a$busy and a$idle"

step 'Find them by capability'
quorate agent ls --capability review --capability rust

step 'Pick by load'
quorate policy apply load-aware --slot balancer
beat() {
    post "agents/$1/heartbeat" "{\"incarnation\": 1, \"reading\":
        {\"in_flight\": 0, \"load\": $2, \"latency_us\": 1000, \"success_ppm\": 1000000}}"
}
beat "$busy" 9
beat "$idle" 1

step 'Assign a task'
for agent in "$busy" "$idle"; do
    post "agents/$agent/leases" '{"incarnation": 1, "wait_ms": 120000}' >"$dir/lease-$agent" &
    others="$others $!"
done
sleep 1 # The policy has a choice only once both workers wait.
task=$(post tasks '{"capabilities": ["review"], "input": "main.rs", "timeouts": {"heartbeat_ms": 5000}}' | field id)
await leased quorate task get "$task"
first=$(quorate task get "$task" -o json | field agent)
echo "the policy picked a$first"

step 'Send a heartbeat'
beat "$first" 5
echo "a$first renewed its lease, and now falls silent"

step 'Detect the failure and requeue'
second=$((busy + idle - first))
token=$(await "$task" cat "$dir/lease-$second" | field token)
post "tasks/$task/complete" "{\"token\": $token, \"result\": \"approved\"}"
stale=$(field token <"$dir/lease-$first")
post "tasks/$task/complete" "{\"token\": $stale, \"result\": \"late\"}" 2>/dev/null || echo 'the late result was fenced'
quorate task why "$task"
quorate task get "$task"

step 'Elect a leader'
await joined quorate swarm join echoes dev-echo-3
await joined quorate swarm join echoes dev-echo-1 dev-echo-2
quorate swarm leader echoes
quorate call --leader echoes --input 'hello, leader' && echo
quorate swarm broadcast echoes --input 'hello, all' --replies

step 'Take a Byzantine decision'
quorate decide release approved --key "$task" --timeout 60s
await approved quorate bft ls --topic release

step 'Gossip a status'
quorate gossip put status/reviewer-2 idle
await idle quorate gossip get status/reviewer-2 --url "$node3_url"

step 'Partition the cluster'
quorate cluster events -o jsonl >"$dir/events" &
others="$others $!"
node3=$(pgrep -P "$dev" -f node-3/node.toml)
kill -STOP "$node3"
await partition-detected cat "$dir/events"
await 'dev-echo-[12] ' quorate swarm leader echoes
quorate kv put release/state written-by-the-majority --timeout 60s
quorate gossip put status/reviewer-2 busy --lww

step 'Heal the partition'
kill -CONT "$node3"
await partition-healed cat "$dir/events"
await majority quorate kv get release/state --stale --url "$node3_url"
await busy quorate gossip get status/reviewer-2 --url "$node3_url"
await 'delivered to 3 of 3' quorate swarm broadcast echoes --input 'hello again'

step 'Done'
