// --- input: hover, zoom, keyboard, state table and event list ---

const tip = element("tip"), list = element("events"), filter = element("filter");
const LISTED_MAX = 2500;
const shownKinds = new Set(IS_SERVICE ? SERVICE_KINDS : Object.keys(KINDS));
// In the list, Raft messages would bury the events that explain a failure.
if (data.violation) shownKinds.delete("message");
let listed = [], pending = false;

function redraw() {
  if (pending) return;
  pending = true;
  requestAnimationFrame(() => { pending = false; draw(); });
}

// Sets the visible period, kept within the timeline and at least 200 microseconds long.
function show(from, to) {
  const span = Math.min(Math.max(to - from, 200), END);
  view.from = Math.min(Math.max(from, 0), END - span);
  view.to = view.from + span;
  redraw();
}

function zoom(factor, around) {
  const middle = around === undefined ? (view.from + view.to) / 2 : around;
  show(middle - (middle - view.from) * factor, middle + (view.to - middle) * factor);
}

function move(share) {
  const by = (view.to - view.from) * share;
  show(view.from + by, view.to + by);
}

// Selects a time and scrolls to it. Zooms in until at most `around` microseconds are visible.
function goTo(at, around) {
  const span = Math.min(view.to - view.from, around || END);
  if (at < view.from || at > view.to || span < view.to - view.from) {
    show(at - span / 2, at + span / 2);
  }
  selectTime(at);
}

// Moves the cursor to a time, and shows the members' states and the active faults beside the lanes.
function selectTime(at) {
  view.at = at;
  element("moment").textContent = moment(at);

  const body = element("state").tBodies[0];
  body.replaceChildren(...data.members.map((lane, member) => {
    const span = spanAt(lane.spans, at);
    const index = indexAt(lane, at);
    const row = document.createElement("tr");
    const figures = isUp(span) ? [span.term || "", index[1], index[2]] : ["", "", ""];
    const isPaused = lane.pauses.some(([from, to]) => from <= at && at <= to);
    const role = isPaused ? "paused" : span ? roleOf(span) : "";
    const cells = [lane.name, role, ...figures.slice(0, SHOWS_INDEXES ? 3 : 1)];
    if (SHOWS_DURABLE) cells.push(durableAt(lane, at));
    cells.forEach((text) => row.insertCell().textContent = text);
    return row;
  }));

  element("active").replaceChildren(...faultsAt(at).map((fault) => {
    const item = document.createElement("li");
    item.textContent = fault.description;
    return item;
  }));
  redraw();
}

// The text of the tooltip for a point of the canvas. Things within `slack` of its time count too.
function tooltipAt(px, py) {
  const at = timeAt(px);
  const slack = (view.to - view.from) / 300;
  const near = (from, to) => from - slack <= at && at <= to + slack;
  const lines = [...showsRaft ? messagesAt(px, py) : [], ...instancesAt(py, near)];

  if (data.violation && Math.abs(data.violation.at - at) < slack) {
    lines.push(`${data.violation.guarantee} broken: ${data.violation.description}`);
  }

  if (py >= lanes.leader && py < lanes.leader + LEADER_BAR) {
    const period = data.leaderships.find((r) => r.from <= at && at < r.to);
    if (period) {
      const who = period.member === null ? "no leader" : `${memberName(period.member)} leads ` +
        `term ${period.term}`;
      lines.push(`${who}\n${moment(period.from)} for ${length(period.to - period.from)}`);
    }
  }

  for (const fault of data.faults) {
    const y = lanes.faults + fault.row * FAULT;
    if (py >= y && py < y + FAULT && near(fault.from, fault.to)) {
      lines.push(`${fault.description}\n` +
        `from ${moment(fault.from)} for ${length(fault.to - fault.from)}`);
      if (fault.evidence) lines.push(fault.evidence);
    }
  }

  if (py >= lanes.notes && py < lanes.notes + FAULT) {
    lines.push(...notes.filter((note) => near(note.at, note.at)).map((note) => note.description));
  }

  lanes.members.forEach((top, member) => {
    if (py < top || py >= top + ROLE + CURVE + DISK) return;
    const lane = data.members[member], span = spanAt(lane.spans, at);
    if (!span) return;
    const [, commit, applied] = indexAt(lane, at);
    lines.push(`${lane.name}: ${roleAndTerm(span)}` +
      `\n${moment(span.from)} for ${length(span.to - span.from)}` +
      (SHOWS_INDEXES && isUp(span) ? `\ncommit ${commit}, applied ${applied}` : "") +
      (SHOWS_DURABLE ? `, durable ${durableAt(lane, at)}` : ""));
    for (const [from, to] of lane.stalls) {
      if (near(from, to)) lines.push(`fsync took ${length(to - from)}`);
    }
    for (const mark of data.marks) {
      if (mark.member === member && Math.abs(mark.at - at) < slack) lines.push(mark.description);
    }
  });

  // Of a client's calls near this time, show the one that started closest to it.
  lanes.clients.forEach((top, client) => {
    if (py < top || py >= top + CALL) return;
    const call = callsOf[client].filter((c) => near(c.from, c.to))
      .sort((a, b) => Math.abs(a.from - at) - Math.abs(b.from - at))[0];
    if (call) {
      lines.push(`${data.clients[client]} asks ${memberName(call.member)}: ` +
        `${OUTCOMES[call.outcome]} in ${length(call.to - call.from)}\n${call.description}`);
    }
  });

  lanes.watchers.forEach((top, watcher) => {
    if (py < top || py >= top + CALL) return;
    const watch = watchesOf[watcher].filter((w) => near(w.from, w.to))[0];
    if (!watch) return;
    const events = watch.deliveries.filter(([when]) => near(when, when))
      .reduce((sum, [, count]) => sum + count, 0);
    const all = watch.deliveries.reduce((sum, [, count]) => sum + count, 0);
    lines.push(`${data.watchers[watcher]} watches ${watch.description} ` +
      `at ${memberName(watch.member)}` +
      `\n${moment(watch.from)} for ${length(watch.to - watch.from)}, ${all} events` +
      (events ? `, ${events} of them here` : ""));
  });

  return lines.slice(0, 6).join("\n\n");
}

function hover(event) {
  const { left, top } = canvas.getBoundingClientRect();
  const px = event.clientX - left, py = event.clientY - top;
  if (px < NAMES || px > width() - RIGHT) { tip.hidden = true; return; }
  selectTime(Math.min(Math.max(timeAt(px), 0), END));
  const text = tooltipAt(px, py);
  tip.hidden = !text;
  tip.textContent = text;
  if (!text) return;

  // Keep the tooltip inside the canvas, and below the pointer if there is room.
  tip.style.left = Math.max(0, Math.min(px + 14, width() - tip.offsetWidth - 4)) + "px";
  const below = py + 18 + tip.offsetHeight < lanes.bottom + 60;
  tip.style.top = (below ? py + 18 : py - tip.offsetHeight - 12) + "px";
}

// --- the list of events ---

const whoOf = (event) => event.who ?? (event.member === null ? "" : memberName(event.member));

function matches(event) {
  if (event.kind === "violation") return true;
  if (!shownKinds.has(event.kind)) return false;
  const text = `${whoOf(event)} ${event.description} ${KINDS[event.kind]}`.toLowerCase();
  return filter.value.toLowerCase().split(/\s+/).every((word) => text.includes(word));
}

function fillList() {
  listed = events.filter(matches);
  // A busy service has many requests, and those before the violation matter most.
  if (IS_SERVICE) listed = listed.slice(-LISTED_MAX);
  element("count").textContent = `${listed.length} of ${events.length}`;
  const items = listed.slice(0, LISTED_MAX).map((event, i) => {
    const item = document.createElement("li"), button = document.createElement("button");
    const time = document.createElement("time"), who = document.createElement("b");
    const description = document.createElement("span");
    time.textContent = shortMoment(event.at);
    who.textContent = whoOf(event);
    description.textContent = event.description;
    button.type = "button";
    if (event.kind === "violation") button.className = "violation";
    if (event.kind === "fault") description.style.color = colours.fault;
    if (["crash", "note", "log", "instance", "lease"].includes(event.kind)) description.style.fontWeight = 600;
    button.append(time, who, description);
    button.addEventListener("click", () => choose(i));
    item.append(button);
    return item;
  });

  if (listed.length > LISTED_MAX) {
    const more = document.createElement("li");
    more.className = "more";
    more.textContent = `and ${listed.length - LISTED_MAX} more: filter them`;
    items.push(more);
  }
  list.replaceChildren(...items);
  view.chosen = -1;
}

function scrollTo(i) {
  const row = list.children[i];
  if (row) list.scrollTop = row.offsetTop - list.offsetTop - list.clientHeight / 3;
}

// Selects the event at position `i` of the list, and scrolls the list and the canvas to it.
function choose(i) {
  if (!listed[i]) return;
  const button = (n) => list.children[n] && list.children[n].querySelector("button");
  if (button(view.chosen)) button(view.chosen).removeAttribute("aria-current");
  view.chosen = i;
  if (button(i)) {
    button(i).setAttribute("aria-current", "true");
    const row = list.children[i];
    if (row.offsetTop < list.scrollTop + list.offsetTop ||
        row.offsetTop + row.offsetHeight > list.scrollTop + list.offsetTop + list.clientHeight) {
      scrollTo(i);
    }
  }
  goTo(listed[i].at, END / 4);
}

// Selects the next (1) or the previous (-1) event, from the selected one or from the cursor.
function step(by) {
  if (view.chosen >= 0) return choose(view.chosen + by);
  const at = view.at === null ? view.from : view.at;
  const last = lastUpTo(listed, at, (event) => event.at);
  choose(by > 0 ? last + 1 : last);
}

function fillKinds() {
  for (const kind of Object.keys(KINDS)) {
    if (element("kind-" + kind) || !events.some((event) => event.kind === kind)) continue;
    const button = document.createElement("button");
    button.id = "kind-" + kind;
    button.type = "button";
    button.textContent = KINDS[kind];
    button.setAttribute("aria-pressed", String(shownKinds.has(kind)));
    button.addEventListener("click", () => {
      if (!shownKinds.delete(kind)) shownKinds.add(kind);
      button.setAttribute("aria-pressed", String(shownKinds.has(kind)));
      fillList();
    });
    element("kinds").append(button);
  }
}

function hatched(colour) {
  return `repeating-linear-gradient(135deg, ${colour} 0 1.5px, ${colours.paper} 1.5px 4px)`;
}

// The legend's nodes for a heading and its [text, background] entries.
function legendGroup(title, entries) {
  if (!entries.length) return [];
  const heading = document.createElement("b");
  heading.textContent = title;
  return [heading, ...entries.map(([text, background]) => {
    const entry = document.createElement("span"), swatch = document.createElement("i");
    swatch.style.background = background;
    entry.append(background ? swatch : "", text);
    return entry;
  })];
}

// Lists the colors in use. Outages, faults and slow syncs have labeled lanes instead.
function fillLegend() {
  const used = new Set(shownMembers().flatMap((lane) => lane.spans).map(colourName));
  const members = ["leader", "follower", "election", "leaderless", "down"]
    .filter((name) => used.has(name)).map((name) => [name, colours[name]]);
  if (shownMembers().some((lane) => lane.pauses.length)) {
    members.push(["paused", hatched(colours.soft)]);
  }
  if (showsRaft && data.marks.some((mark) => mark.kind === "snapshot")) {
    members.push([`${CHECKPOINT} checkpoint`, ""]);
  }

  const requests = Object.entries(OUTCOMES)
    .filter(([name]) => data.calls.some((call) => call.outcome === name))
    .map(([name, text]) => [text, STRIPES[name] ? hatched(colours[STRIPES[name]]) : colours[name]]);
  const hasExpiry = data.instances.flatMap((instance) => instance.leases)
    .some((lease) => lease.kind === "expired-lease");
  element("legend").replaceChildren(
    ...legendGroup("Members", members), ...legendGroup("Requests", requests),
    ...legendGroup("Leases", hasExpiry ? [["expires", colours.outage]] : []));
}

// The columns of the list are as wide as the longest time and the longest name.
function fitColumns() {
  const time = REAL ? shortMoment(0).length : 0;
  list.style.setProperty("--time", `max(66px, ${time}ch)`);
  list.style.setProperty("--name", `max(30px, ${Math.min(longestName, 10)}ch)`);
}

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  readColours();
  fillLegend();
  fillList();
  selectTime(view.at === null ? 0 : view.at);
}

const actions = {
  in: () => zoom(0.6, view.at === null ? undefined : view.at),
  out: () => zoom(1 / 0.6),
  fit: () => show(0, END),
  broken: () => {
    if (!data.violation) return;
    choose(listed.findIndex((event) => event.kind === "violation"));
    const { at } = data.violation;
    show(...showsRaft ? violationPeriod() : [at - 5e6, at + 5e5]);
  },
  outage: () => {
    if (!data.outages.length) return;
    const at = view.at === null ? -1 : view.at;
    const outage = data.outages.find((later) => later.from > at) || data.outages[0];
    const room = Math.max(outage.to - outage.from, 1e5);
    show(outage.from - room / 2, outage.to + room / 2);
    selectTime(outage.from);
  },
  raft: ({ target }) => {
    showsRaft = !showsRaft;
    target.textContent = showsRaft ? "Hide Raft" : "Show Raft";
    target.setAttribute("aria-expanded", String(showsRaft));
    element("state").hidden = !showsRaft;
    measure();
    fillLegend();
    redraw();
  },
  theme: () => setTheme(document.documentElement.dataset.theme === "dark" ? "light" : "dark"),
  help: () => {
    const help = element("help");
    help.hidden = !help.hidden;
    document.querySelector('[data-do="help"]').setAttribute("aria-expanded", String(!help.hidden));
  },
};

const KEYS = {
  "+": actions.in, "=": actions.in, "-": actions.out, 0: actions.fit, Home: actions.fit,
  ArrowLeft: () => move(-0.2), ArrowRight: () => move(0.2), n: () => step(1), p: () => step(-1),
  v: actions.broken, g: actions.outage, t: actions.theme, "?": actions.help,
  "/": () => filter.focus(),
};

function listen() {
  for (const button of document.querySelectorAll("[data-do]")) {
    button.addEventListener("click", actions[button.dataset.do]);
  }
  document.querySelector('[data-do="broken"]').hidden = !data.violation;
  document.querySelector('[data-do="raft"]').hidden = !IS_SERVICE;
  element("state").hidden = !showsRaft;

  document.addEventListener("keydown", (event) => {
    if (event.target === filter) {
      if (event.key === "Escape") filter.blur();
      return;
    }
    if (event.ctrlKey || event.metaKey || event.altKey || !KEYS[event.key]) return;
    event.preventDefault();
    KEYS[event.key]();
  });
  filter.addEventListener("input", fillList);

  canvas.addEventListener("wheel", (event) => {
    event.preventDefault();
    const at = timeAt(event.clientX - canvas.getBoundingClientRect().left);
    if (event.shiftKey) move(Math.sign(event.deltaY) * 0.1);
    else zoom(event.deltaY > 0 ? 1.2 : 1 / 1.2, at);
  }, { passive: false });
  drag(canvas, (by, start) => {
    const time = by / (width() - NAMES - RIGHT) * (start.to - start.from);
    show(start.from - time, start.to - time);
  });
  drag(overview, (by, start, event) => {
    const left = overview.getBoundingClientRect().left + NAMES;
    const at = (event.clientX - left) / (overview.clientWidth - NAMES - RIGHT) * END;
    const half = (start.to - start.from) / 2;
    show(at - half, at + half);
  });

  canvas.addEventListener("pointermove", hover);
  canvas.addEventListener("pointerleave", () => { tip.hidden = true; });
  canvas.addEventListener("dblclick", (event) => {
    zoom(0.4, timeAt(event.clientX - canvas.getBoundingClientRect().left));
  });
  window.addEventListener("resize", redraw);
}

// While `target` is dragged, calls `moved(pixels moved, the view at the start, event)`.
function drag(target, moved) {
  target.addEventListener("pointerdown", (down) => {
    const start = { from: view.from, to: view.to };
    target.setPointerCapture(down.pointerId);
    target.classList.add("moving");
    const go = (event) => moved(event.clientX - down.clientX, start, event);
    const stop = () => {
      target.classList.remove("moving");
      target.removeEventListener("pointermove", go);
    };
    target.addEventListener("pointermove", go);
    target.addEventListener("pointerup", stop, { once: true });
    target.addEventListener("pointercancel", stop, { once: true });
  });
}

// Sets up the page. The URL may choose the view: #theme=dark&from=2&to=9&at=4.5, in seconds.
function begin() {
  const params = new URLSearchParams(location.hash.slice(1));
  const dark = window.matchMedia("(prefers-color-scheme: dark)").matches;
  const number = (name, otherwise) => params.has(name) ? Number(params.get(name)) * 1e6 : otherwise;

  describe();
  fillKinds();
  fitColumns();
  if (!SHOWS_INDEXES) {
    for (const head of [...element("state").tHead.rows[0].cells].slice(3)) head.remove();
  }
  if (SHOWS_DURABLE) {
    const head = document.createElement("th");
    head.scope = "col";
    head.textContent = "durable";
    element("state").tHead.rows[0].append(head);
  }
  setTheme(params.get("theme") || (dark ? "dark" : "light"));
  listen();

  const [from, to] = data.focus ?? [0, END];
  show(number("from", from), number("to", to));
  const moments = [data.violation?.at, ...data.outages.map((outage) => outage.from)];
  selectTime(number("at", moments.find((at) => view.from <= at && at <= view.to) ?? view.from));
  scrollTo(lastUpTo(listed, view.at, (event) => event.at));
}

begin();
