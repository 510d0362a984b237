// The plan of an import as lines. What needs a decision comes first: obstacles, dropped settings, and advice.
import type { ClusterImport, ImportPart, ImportResult, ImportSetting, VmImportPlan } from '../api/schema';
import { word } from '../text/format';

type Part = Pick<ImportPart, 'subject' | 'settings' | 'obstacles' | 'advice'>;

function settingLine({ result, name, detail }: ImportSetting, prefix: string): string {
  return `${word(result, 'IMPORT_RESULT').padEnd(8)} ${prefix}${name}: ${detail}`;
}

const settingLines = ({ settings = [] }: Part, result: ImportResult, prefix = ''): string[] =>
  settings.filter((setting) => setting.result === result).map((setting) => settingLine(setting, prefix));

/** The paragraphs that the user must read, of all parts together. */
function decisions(parts: Part[]): string[][] {
  const prefix = ({ subject }: Part): string => (subject ? `${subject}: ` : '');
  return [
    ...parts.flatMap((part) => (part.obstacles ?? []).map((obstacle) => [`refused: ${prefix(part)}${obstacle}`])),
    parts.flatMap((part) => settingLines(part, 'IMPORT_RESULT_DROPPED', prefix(part))),
    ...parts.flatMap((part) => (part.advice ?? []).map((advice) => [prefix(part) + advice])),
  ];
}

const carriedOver = (part: Part): string[] => [
  ...settingLines(part, 'IMPORT_RESULT_CHANGED'),
  ...settingLines(part, 'IMPORT_RESULT_KEPT'),
];

const withBlankLines = (paragraphs: string[][]): string[] =>
  paragraphs.filter((lines) => lines.length).flatMap((lines, index) => (index ? ['', ...lines] : lines));

export const vmPlanLines = (plan: VmImportPlan): string[] => withBlankLines([...decisions([plan]), carriedOver(plan)]);

export function clusterPlanLines({ parts = [] }: ClusterImport): string[] {
  const details = parts.map((part) => [part.subject ?? '', ...carriedOver(part)]).filter((lines) => lines.length > 1);
  return withBlankLines([...decisions(parts), ...details]);
}
