// The bar at the bottom: the transfers of this tab, and the cluster's running tasks.
import { Subject } from '../parts/layout';
import { Progress } from '../parts/progress';
import { tasks } from '../state/store';
import { isActive, type Transfer, transfers } from '../state/transfers';
import { count, duration, nameOf } from '../text/format';

function TransferRow({ transfer: { title, text, amount, secondsLeft, stop } }: { transfer: Transfer }) {
  return (
    <div class="transfer">
      <b>{title}</b>
      {amount?.total ? (
        <progress aria-label={title} value={amount.done} max={amount.total} />
      ) : (
        <progress key="unknown" aria-label={title} />
      )}
      <span class="quiet grow">
        {secondsLeft === undefined ? text : <span class="wide-only">{text},</span>}
        {secondsLeft !== undefined && <span> {duration(Math.ceil(secondsLeft))} left</span>}
      </span>
      <button type="button" class="plain" aria-label={`Cancel: ${title}`} onClick={() => stop.abort()}>
        Cancel
      </button>
    </div>
  );
}

export function Dock() {
  const running = tasks.all.filter((task) => task.state === 'TASK_STATE_RUNNING');
  const active = transfers.value.filter(isActive);
  if (!running.length && !active.length) return null;
  return (
    <footer class="dock">
      {active.map((transfer) => (
        <TransferRow key={transfer.stop} transfer={transfer} />
      ))}
      {running.length > 0 && (
        <div>
          <a href="/tasks">
            <b>{count(running.length, 'task')} running</b>
          </a>
          {running.slice(0, 2).map((task) => (
            <span key={nameOf(task)} class="line">
              {task.kind} <Subject of={task.subject} />
              <Progress task={task} />
            </span>
          ))}
        </div>
      )}
    </footer>
  );
}
