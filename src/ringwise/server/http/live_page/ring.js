// The ring. Each spoke is a slot, with a cell for each owner. The members sit inside, grouped by data centre.

const OUTER = 234, INNER = 186;
const ring = {cluster: null, key: null, pointedAt: null};

// The point at a radius and an angle: a share of the circle, clockwise from the top.
const at = (radius, angle) =>
  [Math.sin(2 * Math.PI * angle), -Math.cos(2 * Math.PI * angle)].map(each => Number((radius * each).toFixed(1)));
const label = ([x, y], text, kind = "") => svg("text", {x, y, class: kind}, text);

function drawRing() {
  const {cluster, key} = ring;
  if (!cluster) return;
  const {angles, orbit, radius, groups} = seats(cluster.members);
  const seat = name => at(orbit, angles.get(name));
  const up = cluster.members.filter(member => !member.away).length;
  const upText = up < cluster.members.length ? "nodes are in reach" : "nodes are up"; // the others may run behind a partition
  const flows = cluster.flows.filter(([giver, taker]) => angles.has(giver) && angles.has(taker));
  const most = Math.max(...flows.map(flow => flow[2]));
  byId("ring").replaceChildren(
    ...spokes(cluster),
    ...(groups.length > 1 ? groups : []).flatMap(({name, first, last}) => [
      svg("path", {
        class: "datacenter", "stroke-width": 2 * radius + 10,
        d: `M${at(orbit, first)}A${orbit},${orbit} 0 ${Number(last - first > .5)} 1 ${at(orbit, last)}`,
      }),
      label(at(orbit - radius - 32, (first + last) / 2), name, "small"),
    ]),
    ...flows.map(([giver, taker, slots]) => svg("path", {
      ...coloured(taker, "flow"), "stroke-width": 1.5 + 2.5 * slots / most,
      d: `M${seat(giver)}Q${seat(giver).map((each, axis) => (each + seat(taker)[axis]) / 5)} ${seat(taker)}`,
    })),
    ...(key ? keyMarker(cluster, key, key.owners.filter(owner => angles.has(owner.node)).map(owner => seat(owner.node))) : []),
    ...[...cluster.members].sort((one, other) => one.away - other.away).map(member => {
      const [cx, cy] = seat(member.name), {away} = member;
      return svg(
        "g", {...coloured(member.name, away ? "node away" : "node"), "data-member": member.name},
        svg("title", {}, `${member.name}: ${member.state}, ${plural(member.slots, "slot")}`),
        svg("circle", {cx, cy, r: away ? Math.max(radius, 7) : radius}),
        ...(radius >= 5 * member.name.length + 3 ? [label([cx, cy], member.name)] : []),
      );
    }),
    ...(flows.length || key ? [] : [label([0, -8], `${up} of ${cluster.members.length}`, "large"), label([0, 18], upText, "small")]),
  );
  highlight(ring.pointedAt);
  show("ring-caption",
    `Each key lies in one of ${count(cluster.slots)} slots. A spoke shows one slot in ${cluster.slots / cluster.spokes.length}, ` +
    "in the colours of the nodes that store it. Point at a node to see its slots." +
    (cluster.change ? " A dot marks a slot that moves; dotted lines run to the new owners." : "") +
    (key ? " The small ring marks the inspected key." : ""));
}

// Where each member sits, with a gap between data centres.
function seats(members) {
  const names = [...new Set(members.map(member => member.datacenter))];
  const gap = names.length > 1 ? Math.max(.6, members.length / 30) : 0;
  const places = members.length + gap * names.length, angles = new Map(), groups = [];
  let place = gap ? (gap + 1) / 2 : 0;
  for (const name of names) {
    const first = place / places;
    for (const member of members) if (member.datacenter === name) angles.set(member.name, place++ / places);
    groups.push({name, first, last: (place - 1) / places});
    place += gap;
  }
  const radius = Math.max(2, Math.min(27, 400 / places));
  return {angles, groups, radius, orbit: INNER - 14 - 1.6 * radius};
}

// One path for each member. The first owner of a slot is outermost.
function spokes(cluster) {
  const cells = new Map(), dots = [], step = 1 / cluster.spokes.length;
  const depth = (OUTER - INNER) / Math.max(...cluster.spokes.map(lists => lists[0].length));
  cluster.spokes.forEach((lists, index) => {
    const from = (index - .42) * step, to = (index + .42) * step;
    lists[0].forEach((name, rank) => {
      const far = OUTER - rank * depth, near = far - depth + 1.6;
      cells.set(name, `${cells.get(name) ?? ""}M${at(far, from)}L${at(far, to)}L${at(near, to)}L${at(near, from)}Z`);
    });
    const [cx, cy] = at(OUTER + 8, index * step);
    if (lists.length > 1) dots.push(svg("circle", {class: "moving", cx, cy, r: 2.2}));
  });
  const away = new Set(cluster.members.filter(member => member.away).map(member => member.name));
  const paths = [...cells].map(([name, d]) => svg("path", {...coloured(name, away.has(name) ? "cell away" : "cell"), d, "data-member": name}));
  return [...paths, ...dots];
}

function keyMarker(cluster, key, owners) {
  const OWN_SLOTS = 256; // a bucket with an N of its own has so many slots, behind the shared ones
  const angle = key.slot < cluster.slots ? key.slot / cluster.slots : key.slot % OWN_SLOTS / OWN_SLOTS;
  const [x1, y1] = at(INNER - 2, angle);
  return [
    ...owners.map(([x2, y2]) => svg("line", {class: "to-owner", x1, y1, x2, y2})),
    svg("circle", {class: "marker", cx: x1, cy: y1, r: 7}),
  ];
}

function highlight(name) {
  ring.pointedAt = name;
  for (const each of byId("ring").querySelectorAll("[data-member]")) {
    each.classList.toggle("dimmed", name !== null && each.dataset.member !== name);
  }
}

document.addEventListener("pointerover", ({target}) => highlight(target.closest("[data-member]")?.dataset.member ?? null));
