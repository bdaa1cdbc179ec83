// --- timeline data and queries ---

const element = (id) => document.getElementById(id);

// The timeline, and what `load` derives from it. The live page loads a new one each second.
let data = JSON.parse(element("data").textContent);
let END, MANY_DAYS, events, faultRows, highestIndex, lowestIndex;

const STATES = {
  leader: "leader", follower: "follower", "pre-candidate": "pre-candidate",
  candidate: "candidate", down: "down", starting: "starting",
  "start-failed": "failed to start",
  running: "running",
  unobserved: "not seen",
};
const KINDS = {
  log: "log", instance: "instances", lease: "leases", watch: "watches",
  trouble: "slow or failed requests", request: "other requests",
  election: "elections", process: "starts", crash: "crashes", disk: "disk", fault: "faults",
  snapshot: "checkpoints", links: "links", other: "other", note: "notes", message: "messages",
};
const OUTCOMES = {
  done: "succeeded", late: "slow", rejected: "rejected", failed: "failed",
  unknown: "outcome unknown", pending: "pending",
};

function seconds(micros, digits = 3) {
  return (micros / 1e6).toFixed(digits) + " s";
}

function length(micros) {
  if (micros < 1000) return micros.toFixed(0) + " us";
  if (micros < 1e6) return (micros / 1000).toFixed(micros < 1e4 ? 1 : 0) + " ms";
  if (micros < 120e6) return (micros / 1e6).toFixed(2) + " s";
  const minutes = Math.floor(micros / 60e6);
  if (minutes < 120) return `${minutes} min ${Math.floor(micros / 1e6) % 60} s`;
  return `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}

// A real cluster has wall-clock times, a simulated run counts seconds from its beginning.
const REAL = data.wall_us !== null;

// The wall clock at a moment: "2026-12-17 19:34:23.012".
function wall(at) {
  return new Date((data.wall_us + at) / 1000).toISOString().slice(0, 23).replace("T", " ");
}

// Formats a time, given in microseconds since the timeline began.
function moment(at) {
  return REAL ? wall(at) + " UTC" : seconds(at);
}

// Like `moment`, but shorter, for the list of events.
function shortMoment(at) {
  if (!REAL) return seconds(at);
  return MANY_DAYS ? wall(at).slice(5, 19) : wall(at).slice(11);
}

// Binary search: the position of the last item whose `key` is at most `at`, or -1 if there is none.
function lastUpTo(list, at, key) {
  let low = 0;
  let high = list.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (key(list[middle]) <= at) low = middle + 1; else high = middle;
  }
  return low - 1;
}

function spanAt(spans, at) {
  const i = lastUpTo(spans, at, (span) => span.from);
  return i < 0 ? null : spans[i];
}

// A member's last point up to `at`: [time, commit index, applied index].
function indexAt(lane, at) {
  const i = lastUpTo(lane.index, at, (point) => point[0]);
  return i < 0 ? [0, 0, 0] : lane.index[i];
}

// The data has durable indexes only if a guarantee about the logs was broken.
const SHOWS_DURABLE = data.members.some((lane) => lane.durable.length);

// etcd logs no commit or applied index.
const SHOWS_INDEXES = !data.is_lower_bound;

function durableAt(lane, at) {
  const i = lastUpTo(lane.durable, at, (point) => point[0]);
  return i < 0 ? 0 : lane.durable[i][1];
}

function faultsAt(at) {
  return data.faults.filter((fault) => fault.from <= at && at <= Math.max(fault.to, fault.from));
}

function memberName(member) {
  return member === null || member === undefined ? "nobody" : data.members[member].name;
}

function isUp(span) {
  return !!span && !["down", "start-failed", "unobserved"].includes(span.state);
}

function roleOf(span) {
  if (span.state !== "follower") return STATES[span.state];
  return span.leader === null ? "no leader" : `follows ${memberName(span.leader)}`;
}

function describeMessage({ to, sent, received, text }) {
  const delivery = received === null ? "not delivered" : `took ${length(received - sent)}`;
  return `to ${memberName(to)}: ${text} (${delivery})`;
}

// A page about a user's service shows the members only on request.
const IS_SERVICE = data.instances.length > 0;
const SERVICE_KINDS = ["log", "instance", "lease", "trouble", "watch", "fault", "note"];
const LEASE_ENDS = { "expired-lease": "expires", "revoked-lease": "is revoked" };
let showsRaft = !IS_SERVICE;

// Whether a lane of requests or watches, such as "alice (2)", belongs to an instance.
const belongsTo = (lane, instance) => lane.split(" ")[0] === instance.name;

// What an instance has logged, sent and received, for the list of events.
function eventsOf(instance) {
  const event = (at, kind, description) =>
    ({ at, member: null, who: instance.name, kind, description });
  const calls = data.calls.filter((call) => belongsTo(data.clients[call.client], instance));
  const watches = data.watches.filter((watch) => belongsTo(data.watchers[watch.watcher], instance));
  return [
    ...instance.log.map(([at, text]) => event(at, "log", text)),
    ...instance.process.filter((bar) => bar.to > bar.from)
      .map((bar) => event(bar.from, "instance", bar.description)),
    ...instance.leases.filter((bar) => LEASE_ENDS[bar.kind])
      .map((bar) => event(bar.to, "lease", `${bar.description}, ${LEASE_ENDS[bar.kind]}`)),
    ...calls.map(({ from, to, member, outcome, description }) => {
      const text = `${description} (${memberName(member)}, ${length(to - from)})`;
      return event(to, outcome === "done" ? "request" : "trouble", text);
    }),
    ...watches.flatMap(({ from, to, member, description }) => [
      event(from, "watch", `watches ${description} at ${memberName(member)}`),
      ...to < END ? [event(to, "watch", "a watch ends")] : [],
    ]),
  ];
}

function load(timeline) {
  data = timeline;
  END = Math.max(data.end, 1);
  // A recording that goes past midnight shows the date with every time.
  MANY_DAYS = REAL && wall(0).slice(0, 10) !== wall(END).slice(0, 10);
  faultRows = arrangeFaults();

  // All events in order, including the violation.
  events = [...data.marks.map((mark) => ({ ...mark })), ...data.instances.flatMap(eventsOf)];
  for (const message of data.messages) {
    const description = describeMessage(message);
    events.push({ at: message.sent, member: message.from, kind: "message", description, message });
  }
  if (data.violation) {
    const { at, guarantee, description } = data.violation;
    const text = `${guarantee} broken: ${description}`;
    events.push({ at, member: null, kind: "violation", description: text });
  }
  events.sort((a, b) => a.at - b.at);

  highestIndex = data.members.flatMap((lane) => [...lane.index, ...lane.durable])
    .reduce((highest, point) => Math.max(highest, point[1]), 1);
  // The curves start at the first applied index. From 0, those of an old cluster would look flat.
  lowestIndex = Math.min(
    ...data.members.flatMap((lane) => lane.index.filter((p) => p[2] > 0).slice(0, 1)
      .map((p) => p[2])), highestIndex - 1);
}
load(data);

// Puts the faults into rows so that none overlap, and counts the rows. Sets `fault.row`, and
// `fault.next`: the start of the next fault in that row, where the label must end.
function arrangeFaults() {
  const rows = [];
  const last = [];
  for (const fault of data.faults) {
    const row = rows.findIndex((to) => to <= fault.from);
    fault.row = row < 0 ? rows.length : row;
    rows[fault.row] = Math.max(fault.to, fault.from + END / 250);
    if (last[fault.row]) last[fault.row].next = fault.from;
    last[fault.row] = fault;
  }
  return rows.length;
}

const callsOf = data.clients.map((_, client) => data.calls.filter((c) => c.client === client));
const notes = data.marks.filter((mark) => mark.kind === "note");
const logOf = data.instances.map(({ log }) =>
  log.map(([at, description]) => ({ at, description })));
const watchesOf = data.watchers.map((_, i) => data.watches.filter((w) => w.watcher === i));

// Fills the head of the page: the verdict, the facts and the summary.
function describe() {
  const verdict = element("verdict");
  verdict.className = data.violation ? "broken" : REAL ? "recorded" : "held";
  verdict.textContent = data.violation
    ? `${data.violation.guarantee} broken at ${moment(data.violation.at)}`
    : REAL ? "recorded by a real cluster" : "no guarantee broken";

  const facts = element("facts");
  facts.replaceChildren();
  for (const [name, text] of data.facts) {
    const isProse = name === "story" || name === "note";
    const value = document.createElement(isProse ? "span" : "b");
    if (isProse) value.className = "story"; else facts.append(name + " ");
    value.textContent = text;
    facts.append(value);
  }

  const sums = {};
  for (const call of data.calls) sums[call.outcome] = (sums[call.outcome] || 0) + 1;
  const outcomes = Object.keys(OUTCOMES).filter((a) => sums[a])
    .map((a) => `${sums[a]} ${OUTCOMES[a]}`);

  const members = data.members.length === 1 ? "one member" : `${data.members.length} members`;
  const parts = [`${length(END)} with ${members}.`, outageSummary()];
  if (data.degraded.length) {
    const total = length(totalLength(data.degraded));
    parts.push(`Service was degraded for ${total}: writes timed out on some members.`);
  }
  if (outcomes.length) parts.push(`Of ${data.calls.length} calls: ${outcomes.join(", ")}.`);
  if (SHOWS_DURABLE && data.violation) {
    const at = data.violation.at;
    const logs = data.members.filter((lane) => lane.durable.length)
      .map((lane) => `${lane.name} ${durableAt(lane, at)}`);
    parts.push(`At the violation, the logs were reported as durable up to these entries: ` +
      `${logs.join(", ")}.`);
  }
  element("summary").textContent = parts.join(" ");
  document.querySelector('[data-do="outage"]').disabled = !data.outages.length;
}

const lasted = (period) => period.to - period.from;
const totalLength = (periods) => periods.reduce((sum, period) => sum + lasted(period), 0);

// Describes the longest outage and totals the rest.
function outageSummary() {
  const unread = data.unread.map((why) => `Incomplete, so outages may be missing: ${why}.`);
  if (!data.outages.length) return unread.join(" ") || "No outage was seen.";
  return [...unread, longestOutage()].join(" ");
}

function longestOutage() {
  const longest = data.outages.reduce((one, other) => lasted(other) > lasted(one) ? other : one);
  const until = longest.to >= data.end ? "the end" : shortMoment(longest.to);
  const bound = data.is_lower_bound ? "at least " : "";
  const summary = `${bound}${length(lasted(longest))}: ${longest.symptom} ` +
    `from ${shortMoment(longest.from)} to ${until}${longest.explanation}.`;
  if (data.outages.length === 1) return `An outage of ${summary}`;

  const total = totalLength(data.outages);
  return `${data.outages.length} outages, ${bound}${length(total)} in total. ` +
    `The longest lasted ${summary}`;
}
