// Prints the gRPC contracts and HTTP models of a TypeScript SDK as JSON. contract.go defines the format.
//
//	node describe_typescript.cjs DIRECTORY
//
// DIRECTORY has the SDK and the compiler in its node_modules. The SDK contains no protobuf descriptors, so this script
// reads the numbers and names of fields from the generated decoders. Their types stay unknown.
const fs = require('node:fs');
const path = require('node:path');

const modules = path.resolve(process.argv[2], 'node_modules');
const root = path.join(modules, '@hatchet-dev/typescript-sdk');
const ts = require(path.join(modules, 'typescript'));

const scripts = fs.readdirSync(root, { recursive: true }).filter((file) => file.endsWith('.js') && !file.includes('node_modules')).sort();
const read = (file) => fs.readFileSync(path.join(root, file), 'utf8');

function describeGRPC() {
  const facts = { services: {}, messages: {}, enums: {} };
  const names = new Map(); // full names of messages, by their codec
  const services = [];
  for (const file of scripts.filter((file) => file.startsWith(`protoc${path.sep}`) && !file.endsWith('index.js'))) {
    const exported = require(path.join(root, file));
    const prefix = exported.protobufPackage ? `${exported.protobufPackage}.` : '';
    for (const [key, value] of Object.entries(exported)) {
      const name = prefix + key.replaceAll('_', '.');
      if (value.decode) names.set(value, name);
      if (prefix.startsWith('google.') || /_\w+Entry$/.test(key)) continue;
      if (value.methods) {
        services.push(value);
      } else if (value.decode) {
        const fields = [...value.decode.toString().matchAll(/case (\d+):.*?message\.(\w+)/gs)];
        facts.messages[name] = fields.map(([, number, field]) => `${number} ${field.replace(/[A-Z]/g, (c) => `_${c.toLowerCase()}`)}`);
      } else if (value.UNRECOGNIZED) {
        facts.enums[name] = Object.entries(value).filter(([, n]) => typeof n === 'number' && n >= 0).map(([text, n]) => `${n} ${text}`);
      }
    }
  }
  const side = (isStream, codec) => (isStream ? 'stream ' : '') + names.get(codec);
  for (const service of services) {
    const lines = Object.values(service.methods).map((m) => `${m.name}: ${side(m.requestStream, m.requestType)} -> ${side(m.responseStream, m.responseType)}`);
    facts.services[service.fullName] = [...(facts.services[service.fullName] ?? []), ...lines];
  }
  return facts;
}

function describeHTTP() {
  const generated = path.join('clients', 'rest', 'generated');
  const parse = (file) => ts.createSourceFile(file, read(path.join(generated, file)), ts.ScriptTarget.Latest, true);
  const declarations = new Map(parse('data-contracts.d.ts').statements.filter((s) => s.name).map((s) => [s.name.text, s]));
  const keywords = { string: 'string', number: 'number', boolean: 'boolean', object: 'object' };

  const objectOf = (members) => ({
    type: 'object',
    properties: Object.fromEntries(members.map((m) => [m.name.text, schemaOf(m.type)])),
    required: members.filter((m) => !m.questionToken).map((m) => m.name.text),
  });
  const resolve = (schema) => (schema.$ref ? resolve(schemaOf(declarations.get(schema.$ref))) : schema);

  function schemaOf(node) {
    if (ts.isTypeAliasDeclaration(node) || ts.isParenthesizedTypeNode(node)) return schemaOf(node.type);
    if (ts.isInterfaceDeclaration(node) || ts.isTypeLiteralNode(node)) return objectOf(node.members.filter(ts.isPropertySignature));
    if (ts.isEnumDeclaration(node)) return { type: 'string', enum: node.members.map((m) => m.initializer.text) };
    if (ts.isArrayTypeNode(node)) return { type: 'array', items: schemaOf(node.elementType) };
    if (ts.isLiteralTypeNode(node) && ts.isStringLiteral(node.literal)) return { type: 'string', enum: [node.literal.text] };
    if (ts.isUnionTypeNode(node)) {
      const parts = node.types.filter((t) => !['null', 'undefined'].includes(t.getText())).map(schemaOf);
      if (parts.every((p) => p.enum)) return { type: 'string', enum: parts.flatMap((p) => p.enum) };
      return parts.length === 1 ? parts[0] : { anyOf: parts };
    }
    if (ts.isIntersectionTypeNode(node)) {
      const parts = node.types.map((t) => resolve(schemaOf(t)));
      return { type: 'object', properties: Object.assign({}, ...parts.map((p) => p.properties)), required: parts.flatMap((p) => p.required ?? []) };
    }
    if (ts.isTypeReferenceNode(node)) {
      const name = node.typeName.getText();
      if (name === 'Record') return { type: 'object', additionalProperties: schemaOf(node.typeArguments[1]) };
      return declarations.has(name) ? { $ref: name } : {};
    }
    return { type: keywords[node.getText()] };
  }

  const ownCode = scripts.filter((file) => !file.startsWith(generated)).map(read).join('\n');
  const routes = {};
  for (const member of parse('Api.d.ts').statements.find(ts.isClassDeclaration).members) {
    const [, method, route] = member.getFullText().match(/@request (\w+):(\S+)/);
    const parameter = (name) => member.type.parameters.find((p) => p.name.text === name)?.type;
    const answer = member.type.type.typeArguments[0].typeArguments[0]; // Promise<AxiosResponse<Answer>>
    routes[`${method} ${route}`] = {
      called: ownCode.includes(`.${member.name.text}(`),
      query: parameter('query') && schemaOf(parameter('query')).properties,
      body: parameter('data') && schemaOf(parameter('data')),
      answer: ['void', 'File'].includes(answer.getText()) ? undefined : schemaOf(answer),
    };
  }
  return { routes, schemas: Object.fromEntries([...declarations].map(([name, node]) => [name, schemaOf(node)])) };
}

const name = `TypeScript ${JSON.parse(read('package.json')).version}`;
process.stdout.write(JSON.stringify({ name, ...describeGRPC(), ...describeHTTP() }));
