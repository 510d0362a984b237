// Finds live migrations after which a VM fits on a node. The cluster's planner says where each single VM may run.
import type { Finding, Node, Rule, Vm } from '../api/schema';
import { nameOf, sum } from '../text/format';
import { isOff, nodeOf } from './states';

/** The planner's limits: see docs/placement.md. */
const QEMU_MIB = 64;
const VCPUS_PER_CPU = 16;

export interface Scene {
  vms: Vm[];
  nodes: Node[];
  rules: Rule[];
  mayMove(vm: string): boolean;
  explain(vm: string): Promise<Finding[]>;
}

export interface Move {
  vm: Vm;
  to: string;
}

export interface RoomPlan {
  node: string;
  /** The memory that the node lacks now. */
  lackingMib: number;
  /** Undefined: none were found. Empty: the VM fits already. */
  moves?: Move[];
}

interface Room {
  mib: number;
  vcpus: number;
}

function mib({ spec }: Vm) {
  const guest = Math.max(Number(spec?.memoryMib ?? 0), Number(spec?.maxMemoryMib ?? 0));
  return guest + Math.floor(guest / 256) + QEMU_MIB;
}
const fits = (vm: Vm, room: Room) => mib(vm) <= room.mib && (vm.spec?.vcpus ?? 0) <= room.vcpus;
const plus = (room: Room, vms: Vm[], sign = 1): Room => ({
  mib: room.mib + sign * sum(vms, mib),
  vcpus: room.vcpus + sign * sum(vms, (vm) => vm.spec?.vcpus),
});

/** A failed VM keeps its room, and a migrating one needs room on both nodes. */
export function freeRoom(node: Node, vms: Vm[]): Room {
  const name = nameOf(node);
  const counted = vms.filter(
    (vm) => (nodeOf(vm) === name && (vm.desired === 'POWER_ON' || !isOff(vm))) || vm.status?.migration?.to === name,
  );
  return plus({ mib: Number(node.memoryUsableMib ?? 0), vcpus: (node.status?.cpus ?? 0) * VCPUS_PER_CPU }, counted, -1);
}

const TAKES_IT = /^(could take it|it is here, and could stay)$/;
/** The planner checks memory and vCPUs last, so nothing else stands in the way on such a node. */
const LACKS_ROOM = /has \d+ (MiB free, the VM needs \d+ MiB|of at most \d+ vCPUs placed)$/;

const nodesWhere = (findings: Finding[], pattern: RegExp) =>
  findings.flatMap(({ topic = '', text = '' }) => (pattern.test(text) && /^node (.*)/.exec(topic)?.[1]) || []);

const rulesOf = ({ rules }: Scene, vm: Vm, kind: 'APART' | 'TOGETHER') =>
  rules.filter(
    ({ spec }) =>
      spec?.kind === `RULE_KIND_${kind}` && (spec.vms?.includes(nameOf(vm)) || vm.spec?.tags?.includes(spec.tag ?? '')),
  );

async function clear(
  scene: Scene,
  wanted: Vm,
  node: string,
  roomOf: (node: string) => Room,
): Promise<Move[] | undefined> {
  const moves: Move[] = [];
  const freed = () =>
    plus(
      roomOf(node),
      moves.map((move) => move.vm),
    );
  const sentTo = (to: string) => moves.filter((move) => move.to === to).map((move) => move.vm);
  const left = (to: string) => plus(roomOf(to), sentTo(to), -1);
  const others = scene.nodes.map(nameOf).filter((name) => name !== node);
  let movable = scene.vms
    .filter((vm) => nodeOf(vm) === node && vm.status?.phase === 'VM_PHASE_RUNNING' && scene.mayMove(nameOf(vm)))
    .filter((vm) => vm.spec?.migrationMethod !== 'MIGRATION_METHOD_SHUTDOWN' && !rulesOf(scene, vm, 'TOGETHER').length)
    .sort((a, b) => mib(a) - mib(b));
  while (!fits(wanted, freed())) {
    // The smallest VM that is enough, or else the largest.
    const vm = movable.find((one) => fits(wanted, plus(freed(), [one]))) ?? movable.at(-1);
    if (!vm) return undefined;
    movable = movable.filter((one) => one !== vm);
    const apart = rulesOf(scene, vm, 'APART');
    const meetsRival = (to: string) =>
      sentTo(to).some((other) => rulesOf(scene, other, 'APART').some((rule) => apart.includes(rule)));
    const roomy = others
      .filter((to) => fits(vm, left(to)) && !meetsRival(to))
      .sort((a, b) => left(a).mib - left(b).mib);
    const allowed = roomy.length ? nodesWhere(await scene.explain(nameOf(vm)), TAKES_IT) : [];
    const to = roomy.find((one) => allowed.includes(one));
    if (to) moves.push({ vm, to });
  }
  return moves;
}

/** Tries the nodes with the most free memory first. Undefined: on no node is room the obstacle. */
export async function planRoom(scene: Scene, wanted: Vm): Promise<RoomPlan | undefined> {
  const findings = await scene.explain(nameOf(wanted));
  const [ready] = nodesWhere(findings, TAKES_IT);
  if (ready) return { node: ready, lackingMib: 0, moves: [] };
  const vms = scene.vms.filter((vm) => nameOf(vm) !== nameOf(wanted));
  const rooms = new Map(scene.nodes.map((node) => [nameOf(node), freeRoom(node, vms)]));
  const roomOf = (node: string) => rooms.get(node) ?? { mib: 0, vcpus: 0 };
  const candidates = nodesWhere(findings, LACKS_ROOM)
    .map((node) => ({ node, lackingMib: Math.max(0, mib(wanted) - roomOf(node).mib) }))
    .sort((a, b) => a.lackingMib - b.lackingMib);
  for (const candidate of candidates) {
    const moves = await clear({ ...scene, vms }, wanted, candidate.node, roomOf);
    if (moves) return { ...candidate, moves };
  }
  return candidates[0];
}
