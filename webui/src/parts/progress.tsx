// The progress of a running task.
import type { Task } from '../api/schema';
import { useQuery } from '../state/query';
import { nameOf } from '../text/format';

export function Progress({ task }: { task: Task }) {
  const { percent, progress } = useQuery('GetTask', { name: nameOf(task) }, 2).data ?? {};
  return (
    <span class="line">
      <Stages task={task} />
      {percent !== undefined && (
        <>
          <progress value={percent} max={100} aria-label="Progress" />
          {percent} %
        </>
      )}
      <span class="faint">{progress || task.message}</span>
    </span>
  );
}

export function Stages({ task: { stages = [], stage, stageIndex = 0 } }: { task: Task }) {
  return (
    <span class="stages">
      {stages.map((name, index) => (
        <i title={name} class={index < stageIndex ? 'done' : index === stageIndex ? 'now' : ''} />
      ))}
      <span>{stage}</span>
    </span>
  );
}
