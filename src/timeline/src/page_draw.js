// --- rendering: the lane canvas and the overview ---

const canvas = element("canvas"), overview = element("overview");

// The length of the longest name, the width of the name column, and the positions of the lanes.
let longestName, NAMES, lanes;

// The width of the right margin, and the heights of the rows, in CSS pixels.
const RIGHT = 20, AXIS = 26, LEADER_BAR = 24, FAULT = 19, ROLE = 24, DISK = 14;
const CURVE = SHOWS_INDEXES ? 38 : 8, OUTAGE = 20, GAP = 12, CALL = 18, LIFELINE = 64;

// The visible period, the time under the cursor, and the selected position in the list of events.
const view = { from: 0, to: END, at: null, chosen: -1 };
// No lane is wide enough for a label with more words.
const WORDS_MAX = 60;
const CHECKPOINT = "\u25c6";
const FONT = '12px system-ui, "Segoe UI", "Helvetica Neue", Arial, sans-serif';

let colours = {};
function readColours() {
  const style = getComputedStyle(document.documentElement);
  const names = ["paper", "panel", "ink", "soft", "line", "accent", "warn", "commit", "applied",
    "leader", "follower", "election", "leaderless", "down", "outage", "violation", "fault",
    "stall", "done", "rejected", "late", "failed"];
  colours = {};
  for (const name of names) colours[name] = style.getPropertyValue("--" + name).trim();
}

const hasOutageLane = () => data.outages.length + data.degraded.length > 0;
const shownMembers = () => showsRaft ? data.members : [];

// Computes the y coordinate of the top of each lane.
function layout() {
  const lanes = { axis: 0 };
  let y = AXIS;
  lanes.leader = y; y += LEADER_BAR + 8;
  lanes.outages = y; y += hasOutageLane() ? OUTAGE + 8 : 0;
  lanes.faults = y; y += Math.max(faultRows, data.faults.length ? 1 : 0) * FAULT;
  y += data.faults.length ? 10 : 0;
  lanes.notes = y; y += notes.length ? FAULT + 6 : 0;
  const row = () => (y += CALL) - CALL;
  lanes.clients = [];
  lanes.watchers = [];
  const placeClients = (isWanted = () => true) => {
    for (const kind of ["clients", "watchers"]) {
      data[kind].forEach((name, i) => { if (isWanted(name)) lanes[kind][i] ??= row(); });
    }
  };
  lanes.instances = data.instances.map((instance) => {
    const process = row();
    const log = instance.log.length ? row() : null;
    const leases = instance.leases.length ? row() : null;
    placeClients((name) => belongsTo(name, instance));
    y += GAP;
    return { process, log, leases };
  });

  // Below five members, a failed request would be off the screen.
  if (data.violation) {
    placeClients();
    y += GAP;
  }
  const members = shownMembers();
  lanes.lifelines = data.messages.length ? members.map((_, i) => y + 10 + i * LIFELINE) : [];
  if (lanes.lifelines.length) y = lanes.lifelines.at(-1) + 20;
  lanes.members = members.map(() => {
    const top = y;
    y += ROLE + CURVE + DISK + GAP;
    return top;
  });
  if (!data.violation) placeClients();
  lanes.bottom = y + 6;
  return lanes;
}

function measure() {
  const named = [...data.members, ...data.instances];
  longestName = Math.max(...named.map((lane) => lane.name.length), 0);
  const longestClient = Math.max(...[...data.clients, ...data.watchers].map((it) => it.length), 0);
  NAMES = Math.min(Math.max(92, 8 * longestName + 14, 7 * longestClient + 14), 180);
  lanes = layout();
}
measure();

const width = () => canvas.clientWidth;

// Convert between a time and its x coordinate on the canvas.
const x = (at) => NAMES + (at - view.from) / (view.to - view.from) * (width() - NAMES - RIGHT);
const timeAt = (px) =>
  view.from + (px - NAMES) / (width() - NAMES - RIGHT) * (view.to - view.from);

// Sizes a canvas for the pixel density of the screen, and returns its drawing context.
function prepare(target, height) {
  const scale = window.devicePixelRatio || 1;
  target.width = Math.round(target.clientWidth * scale);
  target.height = Math.round(height * scale);
  target.style.height = height + "px";
  const pen = target.getContext("2d");
  pen.setTransform(scale, 0, 0, scale, 0, 0);
  pen.font = FONT;
  pen.textBaseline = "middle";
  return pen;
}

// A fill pattern of diagonal lines, `step` pixels apart.
function hatch(pen, colour, step = 7) {
  const tile = document.createElement("canvas");
  tile.width = tile.height = step;
  const inner = tile.getContext("2d");
  inner.strokeStyle = colour;
  inner.lineWidth = 1.4;
  inner.beginPath();
  for (const offset of [-step, 0, step]) {
    inner.moveTo(offset, step);
    inner.lineTo(offset + step, 0);
  }
  inner.stroke();
  return pen.createPattern(tile, "repeat");
}

// Fills a box between two times, at least `least` pixels wide. Returns its left edge and its width,
// or null if it is outside the view.
function box(pen, from, to, y, height, least = 1) {
  const left = Math.max(x(from), NAMES);
  const right = Math.min(x(to), width() - RIGHT);
  if (x(to) < NAMES || left > width() - RIGHT) return null;
  const w = Math.max(right - left, least);
  pen.fillRect(left, y, w, height);
  return { left, w };
}

// Shortens a sentence word by word, as alternatives for `label`. A single word explains nothing,
// and neither does a trailing preposition.
function* shortened(text) {
  yield text;
  const words = text.split(" ");
  for (let count = Math.min(words.length - 1, WORDS_MAX); count >= 2; count--) {
    if (["for", "from", "to", "of"].includes(words[count - 1])) continue;
    yield words.slice(0, count).join(" ").replace(/[,:;]$/, "") + "\u2026";
  }
}

// Writes the first of `texts` that fits into the `place` that `box` returned, if any. A
// `background` keeps the text readable on a pattern.
function label(pen, texts, place, y, colour, background) {
  if (!place || place.w < 20) return;
  let shown = null;
  for (const text of texts) {
    if (pen.measureText(text).width > place.w - 8) continue;
    shown = text;
    break;
  }
  if (shown === null) return;
  if (background) {
    pen.fillStyle = background;
    pen.fillRect(place.left + 3, y - 7, pen.measureText(shown).width + 4, 14);
  }
  pen.fillStyle = colour;
  pen.fillText(shown, place.left + 5, y);
}

// The distances between two ticks, in microseconds.
const STEPS = [0, 1, 2, 3, 4, 5, 6].flatMap((e) => [1, 2, 5].map((n) => n * 10 ** e)).concat(
  [10, 20, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21600, 43200, 86400].map((s) => s * 1e6));

// Draws the time axis, without the labels that one of the `flags` would cover.
function drawAxis(pen, flags) {
  const span = view.to - view.from;
  const ticks = Math.max(3, Math.floor((width() - NAMES) / 110));
  const step = STEPS.find((s) => span / s <= ticks) || 86400e6;
  // For a real cluster, align ticks to round wall-clock times.
  const origin = REAL ? data.wall_us : 0;
  const digits = Math.max(0, 6 - Math.floor(Math.log10(step)));
  pen.strokeStyle = colours.line;
  pen.fillStyle = colours.soft;
  pen.lineWidth = 1;
  pen.textAlign = "center";

  const first = Math.ceil((origin + view.from) / step) * step - origin;
  for (let at = first; at <= view.to; at += step) {
    const px = Math.round(x(at)) + 0.5;
    pen.globalAlpha = 0.7;
    pen.beginPath();
    pen.moveTo(px, AXIS - 5);
    pen.lineTo(px, lanes.bottom);
    pen.stroke();
    pen.globalAlpha = 1;
    const text = REAL ? wall(at).slice(MANY_DAYS && !digits ? 5 : 11, digits ? 23 : 19)
      : seconds(at, digits);
    const middle = Math.min(Math.max(px, NAMES + 14), width() - 34);
    const half = pen.measureText(text).width / 2;
    if (flags.some(({ left, w }) => left < middle + half && middle - half < left + w)) continue;
    pen.fillText(text, middle, AXIS / 2 - 1);
  }
  pen.textAlign = "left";
}

// Draws the leader of each period.
function drawLeaderships(pen) {
  for (const period of data.leaderships) {
    const led = period.member !== null;
    pen.fillStyle = led ? colours.leader : colours.leaderless;
    const place = box(pen, period.from, period.to, lanes.leader, LEADER_BAR, led ? 1 : 2);

    // Separate consecutive leaders.
    pen.fillStyle = colours.paper;
    box(pen, period.from, period.from, lanes.leader, LEADER_BAR);

    // A minority can't know whether the others had a leader.
    const isPartial = data.outages.some((outage) =>
      outage.is_partial && outage.from <= period.from && period.from < outage.to);
    const who = led ? memberName(period.member) : `no leader${isPartial ? " in sight" : ""}`;
    const texts = led ? [`${who} leads, term ${period.term}`, `${who} leads`, who]
      : [`${who} ${length(period.to - period.from)}`, who, "none"];
    label(pen, texts, place, lanes.leader + LEADER_BAR / 2, led ? "#fff" : colours.ink);
  }
}

// Draws the outages, and the periods of degraded service as paler bars.
function drawOutages(pen) {
  for (const period of data.degraded) {
    pen.fillStyle = colours.outage;
    pen.globalAlpha = 0.22;
    const place = box(pen, period.from, period.to, lanes.outages, OUTAGE, 2);
    pen.globalAlpha = 1;
    const texts = [`degraded: ${period.symptom}`, "degraded"];
    label(pen, texts, place, lanes.outages + OUTAGE / 2, colours.ink);
  }
  for (const outage of data.outages) {
    pen.fillStyle = colours.outage;
    const place = box(pen, outage.from, outage.to, lanes.outages, OUTAGE, 2);
    const duration = length(outage.to - outage.from);
    const texts = [`${outage.symptom} for ${duration}`, duration];
    label(pen, texts, place, lanes.outages + OUTAGE / 2, colours.paper);
  }
}

function drawFaults(pen) {
  for (const fault of data.faults) {
    const y = lanes.faults + fault.row * FAULT;
    pen.fillStyle = colours.fault;
    pen.globalAlpha = 0.22;
    const place = box(pen, fault.from, fault.to, y + 1, FAULT - 3, 3);
    pen.globalAlpha = 1;
    if (place && x(fault.from) >= NAMES) pen.fillRect(place.left, y + 1, 3, FAULT - 3);
    if (!place) continue;
    const edge = width() - RIGHT;
    const end = fault.next === undefined ? edge : Math.min(x(fault.next), edge);
    const room = { left: place.left + 3, w: end - place.left - 3 };
    label(pen, shortened(fault.description), room, y + FAULT / 2, colours.ink);
  }
}

// Draws each note or log line as a tick. Its text follows, or precedes it if only that fits.
function drawNotes(pen, notes, top) {
  let free = NAMES;
  notes.forEach((note, i) => {
    pen.fillStyle = colours.ink;
    const tick = box(pen, note.at, note.at, top + 1, FAULT - 3, 2);
    if (!tick) return;

    const needed = pen.measureText(note.description).width + 12;
    const after = Math.min(x(notes[i + 1]?.at ?? Infinity), width() - RIGHT) - tick.left;
    const before = Math.min(tick.left - free, needed);
    const place = after >= before ? { left: tick.left, w: Math.min(after, needed) }
      : { left: tick.left - before, w: before };
    label(pen, shortened(note.description), place, top + FAULT / 2, colours.ink);
    free = Math.max(tick.left, place.left + place.w);
  });
}

// The widest visible part of a span in which the member is not paused, as a place for a label.
function unpausedPlace(span, pauses) {
  const borders = [span.from, ...pauses.flat(), span.to].map((at) =>
    x(Math.min(Math.max(at, span.from, view.from), span.to, view.to)));
  const places = borders.flatMap((left, i) => i % 2 ? [] : [{ left, w: borders[i + 1] - left }]);
  return places.reduce((widest, place) => place.w > widest.w ? place : widest);
}

function roleAndTerm(span) {
  return span.term ? `${roleOf(span)}, term ${span.term}` : roleOf(span);
}

// The name of a span's color. Related states share one, and their labels tell them apart.
function colourName(span) {
  if (span.state === "follower") return span.leader === null ? "leaderless" : "follower";
  return { leader: "leader", candidate: "election", "pre-candidate": "election", down: "down",
    "start-failed": "down", starting: "leaderless", running: "panel",
    unobserved: "panel" }[span.state];
}

// Draws one member's lane: its roles, pauses, index curves, faults and slow syncs.
function drawMember(pen, lane, member, patterns) {
  const top = lanes.members[member];
  for (const span of lane.spans) {
    pen.fillStyle = colours[colourName(span)];
    const place = box(pen, span.from, span.to, top, ROLE);
    if (span.state === "down" || span.state === "start-failed") {
      pen.fillStyle = patterns.down;
      box(pen, span.from, span.to, top, ROLE);
    }

    // Separate consecutive spans of the same color.
    pen.fillStyle = colours.paper;
    if (place?.w > 3) box(pen, span.from, span.from, top, ROLE);

    const light = ["leader", "down", "start-failed"].includes(span.state);
    const dark = ["candidate", "pre-candidate"].includes(span.state) ? "#241a06" : colours.ink;
    const room = place && unpausedPlace(span, lane.pauses);
    label(pen, [roleAndTerm(span), roleOf(span)], room, top + ROLE / 2, light ? "#fff" : dark);
  }

  for (const [from, to] of lane.pauses) {
    pen.fillStyle = patterns.pause;
    const place = box(pen, from, to, top, ROLE, 2);
    const span = spanAt(lane.spans, from);
    const texts = span ? [`paused: ${roleAndTerm(span)}`, "paused"] : ["paused"];
    label(pen, texts, place, top + ROLE / 2, colours.ink, colours.paper);
  }

  if (SHOWS_INDEXES) drawCurves(pen, lane, top + ROLE + 4);
  // The last known indexes of an absent member are stale.
  pen.fillStyle = colours.paper;
  for (const span of lane.spans) {
    if (!isUp(span)) box(pen, span.from, span.to, top + ROLE, CURVE);
  }

  for (const fault of data.faults) {
    if (!fault.members.includes(member)) continue;
    pen.fillStyle = colours.fault;
    box(pen, fault.from, fault.to, top + ROLE, 3, 2);
  }
  pen.fillStyle = colours.line;
  pen.globalAlpha = 0.5;
  box(pen, view.from, view.to, top + ROLE + CURVE + 1, 1);
  pen.globalAlpha = 1;

  for (const [from, to] of lane.stalls) {
    pen.fillStyle = colours.stall;
    const place = box(pen, from, to, top + ROLE + CURVE - 2, DISK, 2);
    const duration = length(to - from);
    label(pen, [`sync ${duration}`, duration], place, top + ROLE + CURVE + 5, "#fff");
  }
}

// Draws the applied, commit and durable index of a member as step curves.
function drawCurves(pen, lane, top) {
  const height = CURVE - 8;
  const range = highestIndex - lowestIndex || 1;
  const y = (index) => top + height - Math.max(0, index - lowestIndex) / range * height;

  // Each point is an array that begins with a time. `column` selects the index to draw.
  const line = (points, column, colour, fill) => {
    const first = Math.max(0, lastUpTo(points, view.from, (p) => p[0]));
    pen.beginPath();
    let last = null;
    for (let i = first; i < points.length; i++) {
      const point = points[i];
      const px = Math.max(NAMES, Math.min(x(point[0]), width() - RIGHT));
      if (last === null) pen.moveTo(px, y(point[column]));
      else { pen.lineTo(px, last); pen.lineTo(px, y(point[column])); }
      last = y(point[column]);
      if (point[0] > view.to) break;
    }
    if (last === null) return;
    pen.lineTo(Math.min(x(END), width() - RIGHT), last);
    if (fill) {
      pen.lineTo(Math.min(x(END), width() - RIGHT), top + height);
      pen.lineTo(Math.max(NAMES, x(points[first][0])), top + height);
      pen.globalAlpha = 0.16;
      pen.fillStyle = colour;
      pen.fill();
      pen.globalAlpha = 1;
    } else {
      pen.strokeStyle = colour;
      pen.lineWidth = 1.3;
      pen.stroke();
    }
  };

  line(lane.index, 2, colours.applied, true);
  line(lane.index, 2, colours.applied, false);
  line(lane.index, 1, colours.commit, false);
  line(lane.durable, 1, colours.warn, false);
}

// The stripes of the outcomes that have no solid color.
const STRIPES = { unknown: "failed", pending: "late" };

function drawClients(pen) {
  const fills = { ...colours };
  for (const outcome of Object.keys(STRIPES)) {
    fills[outcome] = hatch(pen, colours[STRIPES[outcome]], 4);
  }

  callsOf.forEach((calls, client) => {
    const y = lanes.clients[client];
    const wide = [];
    for (const call of calls) {
      if (call.to < view.from || call.from > view.to) continue;
      pen.fillStyle = call.from === data.violation?.at ? colours.violation : fills[call.outcome];
      const place = box(pen, call.from, call.to, y + 1, CALL - 2, 1.5);
      // The write probe's requests overlap, so label only the first of them, and do so last.
      const overlaps = wide.length && call.from < wide.at(-1).call.to;
      if (place?.w > 90 && !overlaps) wide.push({ call, place });
    }
    for (const { call, place } of wide) {
      const text = `${length(call.to - call.from)}: ${call.description}`;
      // The label's background must leave some of the bar's color visible.
      const room = { left: place.left + 6, w: place.w - 40 };
      label(pen, shortened(text), room, y + CALL / 2, colours.ink, colours.paper);
    }
  });
}

// Draws each watch stream as a band with a stroke for each response: a tall one for events, and a
// short one for a progress notification.
function drawWatchers(pen) {
  watchesOf.forEach((watches, watcher) => {
    const y = lanes.watchers[watcher];
    for (const watch of watches) {
      if (watch.to < view.from || watch.from > view.to) continue;
      pen.fillStyle = colours.done;
      pen.globalAlpha = 0.3;
      box(pen, watch.from, watch.to, y + 3, CALL - 7, 1.5);
      pen.globalAlpha = 0.9;
      for (const [at, events] of watch.deliveries) {
        if (events) box(pen, at, at, y + 2, CALL - 5, 1.5);
        else box(pen, at, at, y + CALL - 6, 3, 1);
      }
      pen.globalAlpha = 1;
    }
  });
}

// A cross where a process ended, and a diamond for each checkpoint.
function drawMarks(pen) {
  const isSeen = (at) => at >= view.from && at <= view.to;
  pen.strokeStyle = colours.ink;
  pen.lineWidth = 2.2;
  data.members.forEach((lane, member) => {
    const y = lanes.members[member] + ROLE + CURVE / 2;
    for (const span of lane.spans) {
      if (!["down", "start-failed"].includes(span.state) || !isSeen(span.from)) continue;
      const px = x(span.from);
      pen.beginPath();
      for (const [a, b] of [[-4, -4], [-4, 4]]) {
        pen.moveTo(px + a, y + b);
        pen.lineTo(px - a, y - b);
      }
      pen.stroke();
    }
  });

  pen.fillStyle = colours.ink;
  for (const mark of data.marks) {
    if (mark.kind !== "snapshot" || mark.member === null || !isSeen(mark.at)) continue;
    pen.fillText(CHECKPOINT, x(mark.at) - 4, lanes.members[mark.member] + ROLE + CURVE + 6);
  }
}

function drawNames(pen) {
  pen.fillStyle = colours.paper;
  pen.fillRect(0, 0, NAMES, lanes.bottom);
  pen.fillRect(width() - RIGHT, 0, RIGHT, lanes.bottom);
  const name = (text, y, colour, weight = "") => {
    pen.font = weight + FONT;
    pen.fillStyle = colour;
    pen.fillText(text, 0, y, NAMES - 8);
  };

  name(IS_SERVICE ? "Raft leader" : "leader", lanes.leader + LEADER_BAR / 2, colours.ink, "600 ");
  if (hasOutageLane()) name("outages", lanes.outages + OUTAGE / 2, colours.outage, "600 ");
  if (data.faults.length) name("faults", lanes.faults + FAULT / 2, colours.fault, "600 ");
  if (notes.length) name("notes", lanes.notes + FAULT / 2, colours.ink, "600 ");
  nameInstances(name);
  shownMembers().forEach((lane, member) => {
    const top = lanes.members[member];
    name(lane.name, top + ROLE / 2, colours.ink, "700 ");
    const [first, row] = SHOWS_DURABLE ? [8, 11] : [11, 15];
    if (SHOWS_INDEXES) name("commit", top + ROLE + first, colours.commit);
    if (SHOWS_INDEXES) name("applied", top + ROLE + first + row, colours.applied);
    if (SHOWS_DURABLE) name("durable", top + ROLE + first + 2 * row, colours.warn);
    if (lane.stalls.length) name("slow syncs", top + ROLE + CURVE + 5, colours.stall);
  });
  lanes.lifelines.forEach((y, member) => name(`${memberName(member)} Raft`, y, colours.ink));
  data.clients.forEach((client, i) => {
    name(laneName(client), lanes.clients[i] + CALL / 2, colours.soft);
  });
  data.watchers.forEach((watcher, i) => {
    name(laneName(watcher), lanes.watchers[i] + CALL / 2, colours.soft);
  });
  pen.font = FONT;
}

// The flags of the cursor and the violation, if they are visible, with their places on the axis.
function placeFlags(pen) {
  const flags = [];
  if (view.at !== null) {
    flags.push({ at: view.at, colour: colours.accent, text: moment(view.at), dash: true });
  }
  if (data.violation) {
    const { at, guarantee } = data.violation;
    flags.push({ at, colour: colours.violation, text: `${guarantee} broken` });
  }

  pen.font = "600 " + FONT;
  for (const flag of flags) {
    flag.w = pen.measureText(flag.text).width + 12;
    flag.left = Math.min(Math.max(x(flag.at) - flag.w / 2, NAMES), width() - flag.w);
  }
  pen.font = FONT;
  return flags.filter(({ at }) => view.from <= at && at <= view.to);
}

// A line through all lanes with a flag on top.
function drawLine(pen, { at, colour, text, dash, left, w }) {
  const px = x(at);
  pen.strokeStyle = colour;
  pen.lineWidth = dash ? 1 : 2;
  pen.setLineDash(dash ? [3, 3] : []);
  pen.beginPath();
  pen.moveTo(px, AXIS - 4);
  pen.lineTo(px, lanes.bottom);
  pen.stroke();
  pen.setLineDash([]);

  pen.font = "600 " + FONT;
  pen.fillStyle = colour;
  pen.fillRect(left, 0, w, AXIS - 6);
  pen.fillStyle = colours.paper;
  pen.fillText(text, left + 6, (AXIS - 6) / 2);
  pen.font = FONT;
}

function draw() {
  const pen = prepare(canvas, lanes.bottom);
  pen.clearRect(0, 0, width(), lanes.bottom);
  const flags = placeFlags(pen);
  drawAxis(pen, flags);
  const patterns = { down: hatch(pen, "#ffffff2e"), pause: hatch(pen, colours.soft, 6) };
  drawLeaderships(pen);
  drawOutages(pen);
  drawFaults(pen);
  drawNotes(pen, notes, lanes.notes);
  drawInstances(pen);
  shownMembers().forEach((lane, member) => drawMember(pen, lane, member, patterns));
  drawClients(pen);
  drawWatchers(pen);
  if (showsRaft) drawMarks(pen);
  if (showsRaft) drawMessages(pen);
  drawNames(pen);
  for (const flag of flags) drawLine(pen, flag);
  drawOverview();
}

// Draws a miniature of the whole timeline, framing the visible period.
function drawOverview() {
  const height = 34;
  const pen = prepare(overview, height);
  const full = overview.clientWidth - NAMES - RIGHT;
  const place = (at) => NAMES + at / END * full;
  pen.clearRect(0, 0, overview.clientWidth, height);
  pen.fillStyle = colours.soft;
  pen.fillText("overview", 0, height / 2);
  for (const period of data.leaderships) {
    pen.fillStyle = period.member === null ? colours.leaderless : colours.leader;
    pen.fillRect(place(period.from), 8, Math.max(1, place(period.to) - place(period.from)), 10);
  }
  pen.fillStyle = colours.outage;
  for (const outage of data.outages) {
    pen.fillRect(place(outage.from), 2, Math.max(2, place(outage.to) - place(outage.from)), 4);
  }
  pen.fillStyle = colours.fault;
  for (const fault of data.faults) {
    pen.fillRect(place(fault.from), 20, Math.max(2, place(fault.to) - place(fault.from)), 4);
  }
  if (data.violation) {
    pen.fillStyle = colours.violation;
    pen.fillRect(place(data.violation.at) - 1, 2, 2, 28);
  }

  pen.strokeStyle = colours.accent;
  pen.lineWidth = 2;
  pen.strokeRect(place(view.from), 4, Math.max(4, place(view.to) - place(view.from)), 24);
}
