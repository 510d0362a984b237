// The files in one backup. Their names come from a guest.
import { useEffect, useState } from 'preact/hooks';
import { type BackupPath, downloadFromBackup, filesCommand, shortSubject } from '../actions/backups';
import { stream } from '../api/call';
import { asError } from '../api/error';
import type { BackupDirectory, BackupFile } from '../api/schema';
import { backupsAddress, withParameters } from '../model/backups';
import { Button } from '../parts/buttons';
import { Problem } from '../parts/feedback';
import { FilterField, filtered } from '../parts/filter-field';
import { Commands, Heading } from '../parts/layout';
import { Table } from '../parts/table';
import { go, parameter } from '../state/route';
import { bytes, number, word } from '../text/format';

const isDirectory = (file: BackupFile) => file.kind === 'BACKUP_FILE_KIND_DIRECTORY';
const isFile = (file: BackupFile) => file.kind === 'BACKUP_FILE_KIND_FILE';

const addressOf = ({ backup, repository, subject, fileSystem, path }: BackupPath) =>
  withParameters(`/backup-files/${backup}`, { repository, of: subject, fileSystem, path });

async function list(at: BackupPath, signal: AbortSignal): Promise<BackupDirectory> {
  const parts: BackupDirectory[] = [];
  for await (const part of stream('BrowseBackup', at, signal)) parts.push(part);
  return {
    files: parts.flatMap((part) => part.files ?? []),
    fileSystems: [...new Set(parts.flatMap((part) => part.fileSystems ?? []))],
    truncated: parts.some((part) => part.truncated),
  };
}

/** A backup never changes, so it is not polled. Its file systems stay while another directory loads or fails. */
function useDirectory(at: BackupPath) {
  const [attempt, setAttempt] = useState(0);
  const key = JSON.stringify([at, attempt]);
  const [answer, setAnswer] = useState<{ key?: string; directory?: BackupDirectory; error?: Error }>({});
  const [fileSystems, setFileSystems] = useState<string[]>([]);
  useEffect(() => {
    const stop = new AbortController();
    list(at, stop.signal).then(
      (directory) => {
        if (stop.signal.aborted) return;
        setAnswer({ key, directory });
        setFileSystems(directory.fileSystems ?? []);
      },
      (error) => stop.signal.aborted || setAnswer({ key, error: asError(error) }),
    );
    return () => stop.abort();
  }, [key]);
  return { ...(answer.key === key ? answer : {}), fileSystems, retry: () => setAttempt(attempt + 1) };
}

export function BackupFilesPage({ name }: { name: string }) {
  const steps = parameter('path').split('/').filter(Boolean);
  const at: BackupPath = {
    repository: parameter('repository'),
    subject: parameter('of'),
    backup: name,
    fileSystem: parameter('fileSystem'),
    path: `/${steps.join('/')}`,
  };
  const below = (file: BackupFile) => ({ ...at, path: `/${[...steps, file.name].join('/')}` });
  const { directory, error, fileSystems, retry } = useDirectory(at);
  const about = (
    <>
      Backup {name} in <a href={backupsAddress({ repository: at.repository, of: at.subject })}>{at.repository}</a>
    </>
  );
  return (
    <>
      <Heading title={`Files of ${shortSubject(at.subject)}`} about={about}>
        <Button action={downloadFromBackup(at, true)} />
      </Heading>
      <div class="sheet">
        <div class="toolbar line wrap">
          <nav class="line wrap" aria-label="Path">
            <a href={addressOf({ ...at, path: '' })}>Root</a>
            {steps.map((step, index) => (
              <>
                <span class="faint">/</span>
                <a href={addressOf({ ...at, path: `/${steps.slice(0, index + 1).join('/')}` })}>{step}</a>
              </>
            ))}
          </nav>
          <span class="grow" />
          {fileSystems.length > 1 &&
            ['', ...fileSystems].map((fileSystem) => (
              <button
                type="button"
                class="plain"
                aria-pressed={fileSystem === at.fileSystem}
                onClick={() => go(addressOf({ ...at, fileSystem, path: '' }))}
              >
                {fileSystem || 'Default'}
              </button>
            ))}
          <div>
            <FilterField placeholder="Name" />
          </div>
        </div>
        {directory?.truncated && (
          <p class="in warn">
            Only the first {number(directory.files?.length)} entries are listed. The tar file has all of them.
          </p>
        )}
        {directory ? (
          <Table
            key={at.path}
            rows={filtered(directory.files ?? [], (file) => [file.name])}
            id={(file) => file.name}
            empty="No files were found."
            actions={(file) => [downloadFromBackup(below(file), isDirectory(file))]}
            columns={(column) => ({
              Name: {
                value: (file) => file.name,
                show: (file) => (isDirectory(file) ? <a href={addressOf(below(file))}>{file.name}/</a> : file.name),
              },
              Kind: { value: (file) => word(file.kind, 'BACKUP_FILE_KIND'), look: 'wide-only' },
              Size: column.amount((file) => (isFile(file) ? (file.sizeBytes ?? 0) : undefined), bytes),
              Modified: column.time((file) => file.modifyTime),
            })}
          />
        ) : error ? (
          <div class="in stack">
            <Problem error={error} />
            <p>
              <button type="button" onClick={retry}>
                Try again
              </button>
            </p>
          </div>
        ) : (
          <p class="in line busy" role="status" aria-busy="true">
            <progress aria-label="Opening" /> Opening the backup. This may take a minute.
          </p>
        )}
      </div>
      <Commands lines={[filesCommand('ls', at)]} />
    </>
  );
}
