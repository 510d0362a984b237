// Turns text and key combinations into key events. A guest gets the positions of keys, so text depends on its layout.

export interface Stroke {
  down: boolean;
  key: string;
  code: string;
  location?: number;
  metaKey?: boolean;
  /** The guest's lock keys are brought into this state first. Undefined: they stay. */
  capsLock?: boolean;
  numLock?: boolean;
}

const CODES = [
  'Backquote 1 2 3 4 5 6 7 8 9 0 Minus Equal',
  'Q W E R T Y U I O P BracketLeft BracketRight',
  'A S D F G H J K L Semicolon Quote Backslash',
  'IntlBackslash Z X C V B N M Comma Period Slash',
]
  .flatMap((row) => row.split(' '))
  .map((name) => (name.length > 1 ? name : /\d/.test(name) ? `Digit${name}` : `Key${name}`));

interface Layout {
  /** The rows of CODES. A space stands for a key without a character. */
  plain: string[];
  shifted: string[];
  /** For each character, what its key gives without AltGr. */
  altGr?: Record<string, string>;
  /** They appear only with the next key. */
  dead?: string;
}

export const LAYOUTS = {
  US: {
    plain: ['`1234567890-=', 'qwertyuiop[]', "asdfghjkl;'\\", ' zxcvbnm,./'],
    shifted: ['~!@#$%^&*()_+', 'QWERTYUIOP{}', 'ASDFGHJKL:"|', ' ZXCVBNM<>?'],
  },
  UK: {
    plain: ['`1234567890-=', 'qwertyuiop[]', "asdfghjkl;'#", '\\zxcvbnm,./'],
    shifted: ['¬!"£$%^&*()_+', 'QWERTYUIOP{}', 'ASDFGHJKL:@~', '|ZXCVBNM<>?'],
    altGr: { '€': '4' },
  },
  German: {
    plain: ['^1234567890ß´', 'qwertzuiopü+', 'asdfghjklöä#', '<yxcvbnm,.-'],
    shifted: ['°!"§$%&/()=?`', 'QWERTZUIOPÜ*', "ASDFGHJKLÖÄ'", '>YXCVBNM;:_'],
    altGr: { '@': 'q', '€': 'e', '{': '7', '[': '8', ']': '9', '}': '0', '\\': 'ß', '~': '+', '|': '<' },
    dead: '^´`',
  },
} satisfies Record<string, Layout>;
export type LayoutName = keyof typeof LAYOUTS;

type Key = Pick<Stroke, 'key' | 'code' | 'location'>;

const MODIFIERS: Record<string, Key> = {
  Ctrl: { key: 'Control', code: 'ControlLeft', location: 1 },
  Alt: { key: 'Alt', code: 'AltLeft', location: 1 },
  AltGr: { key: 'AltGraph', code: 'AltRight', location: 2 },
  Shift: { key: 'Shift', code: 'ShiftLeft', location: 1 },
  Windows: { key: 'Meta', code: 'MetaLeft', location: 1 },
};
const NAMES: Record<string, string> = {
  Del: 'Delete',
  Esc: 'Escape',
  Up: 'ArrowUp',
  Down: 'ArrowDown',
  Left: 'ArrowLeft',
  Right: 'ArrowRight',
  Print: 'PrintScreen',
};
const BLANKS: Record<string, Key> = {
  ' ': { key: ' ', code: 'Space' },
  '\n': { key: 'Enter', code: 'Enter' },
  '\t': { key: 'Tab', code: 'Tab' },
};

function keyNamed(name: string): Key {
  const key = NAMES[name] ?? name;
  return MODIFIERS[name] ?? (name.length === 1 ? { key: name.toLowerCase(), code: `Key${name}` } : { key, code: key });
}

const chord = (keys: Key[]): Stroke[] => [
  ...keys.map((key) => ({ ...key, down: true })),
  ...keys.map((key) => ({ ...key, down: false })).reverse(),
];

/** Such as "Ctrl+Alt+F2". */
export const combination = (names: string) => chord(names.split('+').map(keyNamed));

function keysOf(character: string, { plain, shifted, altGr = {} }: Layout): Key[] | undefined {
  if (BLANKS[character]) return [BLANKS[character]];
  const levels: [string[], string | undefined, Key[]][] = [
    [plain, character, []],
    [shifted, character, [keyNamed('Shift')]],
    [plain, altGr[character], [keyNamed('AltGr')]],
  ];
  for (const [rows, wanted, modifiers] of levels) {
    const code = wanted && CODES[rows.join('').indexOf(wanted)];
    if (code) return [...modifiers, { key: character, code }];
  }
  return undefined;
}

/** One list for each character. Throws if the layout lacks one, so that no part of a command is typed. */
export function typing(text: string, name: LayoutName): Stroke[][] {
  const layout: Layout = LAYOUTS[name];
  return [...text.normalize().replace(/\r\n?/g, '\n')].map((character) => {
    const keys = keysOf(character, layout);
    if (!keys) {
      const point = character.codePointAt(0)?.toString(16).toUpperCase().padStart(4, '0');
      throw new Error(`The layout ${name} has no key for "${character}" (U+${point}).`);
    }
    const space = layout.dead?.includes(character) ? chord([{ key: ' ', code: 'Space' }]) : [];
    return [...chord(keys), ...space].map((stroke) => ({ ...stroke, capsLock: false }));
  });
}

/** What a field has lost at its end, and gained. On-screen keyboards rewrite words while they are typed. */
export function difference(before: string, after: string): { erased: number; added: string } {
  const [old, now] = [[...before], [...after]];
  let same = 0;
  while (same < old.length && old[same] === now[same]) same++;
  return { erased: old.length - same, added: now.slice(same).join('') };
}
