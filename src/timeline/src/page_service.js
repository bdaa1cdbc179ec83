// --- a user's service: the process, log and leases of each instance ---

// The color of each kind of bar, and of its label.
const BARS = {
  running: ["follower", "ink"], paused: ["leaderless", "ink"], down: ["down", null],
  lease: ["rejected", "dark"], "expired-lease": ["rejected", "dark"],
  "revoked-lease": ["rejected", "dark"],
};

// The rows of an instance that have bars: [top, bars].
function barRows(instance, i) {
  const { process, leases } = lanes.instances[i];
  const rows = [[process, instance.process]];
  return leases === null ? rows : [...rows, [leases, instance.leases]];
}

function drawBar(pen, bar, next, top) {
  const [fill, ink] = BARS[bar.kind];
  pen.fillStyle = colours[fill];
  const place = box(pen, bar.from, bar.to, top + 1, CALL - 2, 2);
  pen.fillStyle = colours.paper;
  if (place?.w > 3) box(pen, bar.from, bar.from, top + 1, CALL - 2);

  // A later lease may cover the end of this one.
  if (place && next) place.w = Math.min(place.w, x(next.from) - place.left);
  const colour = ink === null ? "#fff" : colours[ink] ?? "#1c2128";
  const texts = [...shortened(bar.description), bar.description.split(/[ :]/)[0]];
  label(pen, texts, place, top + CALL / 2, colour);
}

function drawInstances(pen) {
  data.instances.forEach((instance, i) => {
    for (const [top, bars] of barRows(instance, i)) {
      bars.forEach((bar, position) => drawBar(pen, bar, bars[position + 1], top));
      pen.fillStyle = colours.outage;
      for (const { kind, to } of bars) {
        if (kind === "expired-lease") box(pen, to, to, top, CALL, 3);
      }
    }
    const { log } = lanes.instances[i];
    if (log !== null) drawNotes(pen, logOf[i], log);
  });
}

// The label of a lane of requests or watches. Below an instance, it omits the instance's name.
function laneName(lane) {
  if (!data.instances.some((instance) => belongsTo(lane, instance))) return lane;
  return { undefined: "  requests", watch: "  watches" }[lane.split(" ")[1]] ?? "";
}

// Calls `name(text, y, color, weight)` for each row of the instances.
function nameInstances(name) {
  data.instances.forEach((instance, i) => {
    const { process, log, leases } = lanes.instances[i];
    name(instance.name, process + CALL / 2, colours.ink, "700 ");
    if (log !== null) name("  log", log + CALL / 2, colours.soft);
    if (leases !== null) name("  leases", leases + CALL / 2, colours.soft);
  });
}

// The tooltip's lines for a point in the rows of an instance.
function instancesAt(py, near) {
  const isAt = (top) => top !== null && py >= top && py < top + CALL;
  return data.instances.flatMap((instance, i) => {
    if (isAt(lanes.instances[i].log)) {
      return logOf[i].filter((line) => near(line.at, line.at)).map((line) => line.description);
    }
    return barRows(instance, i).filter(([top]) => isAt(top))
      .flatMap(([, bars]) => bars.filter((bar) => near(bar.from, bar.to)))
      .map((bar) => `${instance.name}: ${bar.description}\n` +
        `${moment(bar.from)} for ${length(bar.to - bar.from)}` +
        (LEASE_ENDS[bar.kind] ? `, then it ${LEASE_ENDS[bar.kind]}` : ""));
  });
}
