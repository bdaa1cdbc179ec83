// --- Raft messages: a sequence diagram with one horizontal line per member ---

// The number of messages that the initial view shows on each side of the violation.
const CONTEXT_MESSAGES = 12;

// The endpoints of a message's arrow on the canvas. A lost message stops short of its receiver.
function arrowOf(message) {
  const x1 = x(message.sent);
  const y1 = lanes.lifelines[message.from];
  const target = lanes.lifelines[message.to];
  if (message.received !== null) return { x1, y1, x2: x(message.received), y2: target };
  return { x1, y1, x2: x1 + 6, y2: target - Math.sign(target - y1) * LIFELINE / 2 };
}

function visibleMessages() {
  return data.messages.filter((message) =>
    message.sent <= view.to && (message.received ?? message.sent) >= view.from);
}

const isHeartbeat = (message) => message.text.startsWith("Heartbeat");

function drawMessages(pen) {
  pen.fillStyle = colours.line;
  for (const y of lanes.lifelines) {
    box(pen, data.messages[0].sent, data.messages.at(-1).sent, y - 1, 2);
  }

  const messages = visibleMessages();
  for (const message of messages) drawArrow(pen, message);
  labelArrows(pen, messages.filter((message) => !isHeartbeat(message)));
}

// Draws an arrow, which ends in a cross if the message was lost. Heartbeats and messages that only
// pass through the view are faint.
function drawArrow(pen, message) {
  const { x1, y1, x2, y2 } = arrowOf(message);
  const isChosen = listed[view.chosen]?.message === message;
  const isFaint = isHeartbeat(message) || message.received > view.to;
  const tip = message.received === null ? 4 : 0;

  pen.save();
  pen.strokeStyle = isChosen ? colours.accent : colours.ink;
  pen.lineWidth = isChosen ? 3 : 1;
  pen.globalAlpha = isFaint && !isChosen ? 0.25 : 1;
  pen.beginPath();
  pen.moveTo(x1, y1);
  pen.lineTo(x2, y2);
  pen.translate(x2, y2);
  pen.rotate(Math.atan2(y2 - y1, x2 - x1));
  for (const side of [-1, 1]) {
    pen.moveTo(tip - 8, side * (tip || 3));
    pen.lineTo(tip, -side * tip);
  }
  pen.stroke();
  pen.restore();
}

// Writes each message's type next to the start of its arrow, where there is room.
function labelArrows(pen, messages) {
  const rowEnds = new Map();
  for (const message of messages) {
    const { x1, y1, y2 } = arrowOf(message);
    const rows = [12, 25].map((offset) => y1 + Math.sign(y2 - y1) * offset);
    const y = rows.find((row) => x1 >= (rowEnds.get(row) ?? NAMES));
    if (y === undefined) continue;

    const type = message.text.split(" ")[0];
    pen.strokeStyle = colours.paper;
    pen.lineWidth = 3;
    pen.strokeText(type, x1 + 5, y);
    pen.fillStyle = colours.soft;
    pen.fillText(type, x1 + 5, y);
    rowEnds.set(y, x1 + pen.measureText(type).width + 8);
  }
}

// The tooltips of the arrows that pass within a few pixels of a point.
function messagesAt(px, py) {
  return visibleMessages().filter((message) => {
    const { x1, y1, x2, y2 } = arrowOf(message);
    const dx = x2 - x1;
    const dy = y2 - y1;
    const along = ((px - x1) * dx + (py - y1) * dy) / (dx * dx + dy * dy);
    return along >= 0 && along <= 1 && Math.hypot(x1 + along * dx - px, y1 + along * dy - py) < 5;
  }).map((message) => `${memberName(message.from)} ${describeMessage(message)}`);
}

// The period around the violation. A wrong response is dated by its request, so the period
// extends to that response.
function violationPeriod() {
  const { at } = data.violation;
  const end = data.calls.find((call) => call.from === at)?.to ?? at;
  const before = data.messages.filter((message) => message.sent < at).at(-CONTEXT_MESSAGES);
  const after = data.messages.filter((message) => message.sent > end).at(CONTEXT_MESSAGES);

  const from = before?.sent ?? at - 1e5;
  const to = after?.sent ?? end;
  const margin = Math.max((to - from) / 10, 2000);
  return [from - margin, to + margin];
}
