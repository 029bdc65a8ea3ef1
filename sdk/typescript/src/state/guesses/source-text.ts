/** A comment with the white space and the further comments around it. */
const comments = /(?:\s*(?:\/\/.*|\/\*[\s\S]*?\*\/))+\s*/y;
const string = /'(?:[^'\\]|\\[\s\S])*'|"(?:[^"\\]|\\[\s\S])*"/y;
/** The text of a template from its start or from the end of an expression, up to its end or to the next expression. */
const templatePart = /[`}](?:[^`\\$]|\\[\s\S]|\$(?!\{))*(?:`|\$\{)/y;
const pattern = /\/(?:[^/\\[\n]|\\.|\[(?:[^\]\\\n]|\\.)*\])+\//y;
const otherToken = /[\p{ID_Continue}$]+|\+\+|--|\s+|[\s\S]/uy;

/** After these tokens, a slash divides. After all others, it begins a regular expression. */
const operand =
  /^(?!(?:return|typeof|case|in|of|void|delete|throw|await|yield|else|do)$).*(?:[\p{ID_Continue}$)\]'"`]|\+\+|--)$/su;
const twoWords = /^[\p{ID_Continue}$]{2}$/u;

/** codeOf returns the source text of a function or a class, as if it had no comments. */
export function codeOf(fn: unknown): string {
  const text = Function.prototype.toString.call(fn);
  const tokens: string[] = [];
  /** For each open brace, whether it begins an expression in a template. */
  const braces: boolean[] = [];
  let [position, previous] = [0, ''];
  const take = (kind: RegExp) => {
    kind.lastIndex = position;
    const found = kind.exec(text)?.[0];
    position += found?.length ?? 0;
    return found;
  };
  while (position < text.length) {
    const [before = '', first] = [text[position - 1], text[position]];
    const comment = take(comments);
    if (comment) {
      const hasLineBreak = comment.replace(/\/\/.*|\/\*[\s\S]*?\*\//g, '').includes('\n');
      tokens.push(hasLineBreak ? '\n' : twoWords.test(before + text[position]) ? ' ' : '');
      continue;
    }
    if (first === '{') braces.push(false);
    const isTemplate = first === '`' || (first === '}' && braces.pop());
    const literal = isTemplate ? templatePart : first === '/' && !operand.test(previous) ? pattern : string;
    const token = take(literal) ?? (take(otherToken) as string);
    if (isTemplate && token.endsWith('${')) braces.push(true);
    if (token.trim()) previous = token;
    tokens.push(token);
  }
  return tokens.join('');
}

/** usesThis reports whether a getter seems to compute its value from its object. */
export function usesThis(getter: unknown): boolean {
  return getter !== undefined && /\bthis\b/.test(codeOf(getter));
}

/** `new`, a class as compilers and bundlers write it, and the start of an object. The group has the class. */
const construction = /\bnew\b\s*((?:\((?:[^()]|\([^()]*\))*\)|[\w$]+)(?:\s*\.\s*[\w$]+|\[[^\]]*\])*)\s*\(\s*\{\s*/g;
/** A minifier renames the class, but not its options. Workflows also have the option sticky, but beside others. */
const onlyFolderOptions =
  /^(?:["']?wait\b(?:[^{}]|\{[^{}]*\})*?)?["']?\bsticky["']?\s*:\s*["'`](?:SOFT|HARD)["'`]\s*(?:,\s*["']?wait\b|,?\s*\})/;

function constructsFolder(code: string): boolean {
  return [...code.matchAll(construction)].some(({ 0: start, 1: type = '', index }) => {
    const options = code.slice(index + start.length);
    return onlyFolderOptions.test(options) || (/\bFolder\W*$/.test(type) && /^[^{}]*\bsticky\b/.test(options));
  });
}

/** mayDeclareFolder reports whether the source text of a class or of a base class seems to construct a Folder. */
export function mayDeclareFolder(type: unknown): boolean {
  if (typeof type !== 'function') return false;
  const hasWord = Function.prototype.toString.call(type).includes('sticky'); // codeOf is slow
  return (hasWord && constructsFolder(codeOf(type))) || mayDeclareFolder(Object.getPrototypeOf(type));
}

/** A field as classes and compilers write it, and `new` with a class. The groups have the field's name and the class. */
const newField =
  /(?<!\b(?:const|let|var)\s+|[\w$])([\w$]+)(?:\s*=|["']\s*,)\s*new\b\s*((?:\((?:[^()]|\([^()]*\))*\)|[\w$]+)(?:\s*\.\s*[\w$]+|\[[^\]]*\])*)\s*/g;
const noOptions = /^(?:\(\s*(?:\{\s*\}\s*)?\)|(?!\())/;
const onlyPortOptions = /^\(\s*\{\s*["']?grace\b["']?(?:[^{}(),]|\{[^{}]*\}|\([^()]*\))*,?\s*\}\s*,?\s*\)/;
/** Bundlers add a number to a name, and minifiers choose a short one. */
const renamedPort = /Port[$\d]*\W*$|(?<![\w$])[\w$]{1,3}[^\w$]*$/;

function constructsPort(code: string): boolean {
  return [...code.matchAll(newField)].some(({ 0: start, 1: field = '', 2: type = '', index }) => {
    const options = code.slice(index + start.length);
    const isRenamed = renamedPort.test(type);
    if (onlyPortOptions.test(options)) return isRenamed;
    if (!noOptions.test(options)) return false;
    if (/\bPort(?:\$?\d+)?\W*$/.test(type)) return true;
    const use = new RegExp(`this\\.${field}\\.start\\(\\s*\\[|listen\\(\\s*this\\.${field}\\.number\\b`);
    return isRenamed && use.test(code);
  });
}

/** mayDeclarePort reports whether the source text of a class or of a base class seems to construct a Port in a field. */
export function mayDeclarePort(type: unknown): boolean {
  const classes: unknown[] = [];
  for (let level = type; typeof level === 'function'; level = Object.getPrototypeOf(level)) classes.push(level);
  const hasWord = (level: unknown) => /Port|grace|\.start\(|\.number/.test(Function.prototype.toString.call(level));
  // codeOf is slow. A minified base class can have the field, and only its subclass the use.
  return classes.some(hasWord) && constructsPort(classes.map(codeOf).join('\n'));
}

/** `new`, a class, and a first argument that is no object and no text. The group has the class. */
const newWithAmount =
  /\bnew\b\s*((?:\((?:[^()]|\([^()]*\))*\)|[\w$]+)(?:\s*\.\s*[\w$]+|\[[^\]]*\])*)\s*\((?!\s*[{)"'`])/g;
/** The end of the text before a value that goes into a variable, a result or an object literal, and so into no field. */
const beforeOtherValue = /(?:\b(?:const|let|var)\s+[\w$]+\s*=|\breturn|[{,]\s*[\w$]+\s*:)\s*$/;
const resourceClass = /\bResource(?:\$?\d+)?\W*$/;

/**
 * countResources returns the number of Resources that the source texts of a class and of its base classes seem to put into
 * fields. A minifier renames Resource, so each field with one of the given names counts too.
 */
export function countResources(type: unknown, names: readonly string[]): number {
  if (typeof type !== 'function') return 0;
  const inherited = countResources(Object.getPrototypeOf(type), names);
  const text = Function.prototype.toString.call(type);
  if (!['Resource', ...names].some((word) => text.includes(word))) return inherited; // codeOf is slow
  const code = codeOf(type);
  const constructions = [...code.matchAll(newWithAmount)];
  const resources = constructions.filter(
    ({ 1: name = '', index }) => resourceClass.test(name) && !beforeOtherValue.test(code.slice(0, index)),
  );
  const fields = [...code.matchAll(newField)].filter(({ 0: start, 1: field = '', index: begin }) =>
    (names.includes(field) ? constructions : resources).some(
      ({ index }) => index > begin && index < begin + start.length,
    ),
  );
  // A condition can stand between the field and `new`, and then only one of its branches runs.
  return inherited + (fields.length || Math.min(resources.length, 1));
}
