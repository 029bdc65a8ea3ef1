import { fields } from './generated.js';

// The protobuf encoding of the messages in generated.ts. The package has no dependencies, and needs only these few types.

/** Init is a message in which any field may be missing. */
export type Init<T> = T extends Uint8Array | string | number | boolean
  ? T
  : T extends (infer Item)[]
    ? readonly Init<Item>[]
    : { readonly [K in keyof T]?: Init<T[K]> | undefined };

type Message = Record<string, unknown>;

const [varint, fixed64, delimited, fixed32] = [0, 1, 2, 5];
const wireTypes: Record<string, number> = { int: varint, bool: varint, double: fixed64, float: fixed32 };
const zeros: Message = { int: 0, double: 0, float: 0, bool: false, string: '', bytes: new Uint8Array() };

const fieldsByNumber = new Map(
  Object.entries(fields).map(([type, list]) => [type, new Map(list.map((field) => [field[0], field]))]),
);

class Writer {
  buffer = Buffer.allocUnsafe(256);
  length = 0;

  reserve(bytes: number): void {
    if (this.length + bytes <= this.buffer.length) return;
    this.buffer = Buffer.concat([this.buffer], 2 * (this.length + bytes));
  }

  varint(value: number): void {
    this.reserve(10);
    let rest = value;
    if (value < 0) {
      // A negative number has 64 bits, of which the last step below writes the highest.
      for (let bits = BigInt.asUintN(64, BigInt(value)); bits > 1n; bits >>= 7n) {
        this.buffer[this.length++] = Number(bits & 127n) | 128;
      }
      rest = 1;
    }
    for (; rest > 127; rest = Math.floor(rest / 128)) this.buffer[this.length++] = (rest % 128) | 128;
    this.buffer[this.length++] = rest;
  }

  field(number: number, kind: string, value: unknown): void {
    const wireType = wireTypes[kind] ?? delimited;
    this.varint(number * 8 + wireType);
    if (wireType === varint) {
      this.varint(Number(value));
    } else if (wireType !== delimited) {
      this.reserve(8);
      this.length = this.buffer[kind === 'float' ? 'writeFloatLE' : 'writeDoubleLE'](value as number, this.length);
    } else if (kind !== 'string' && kind !== 'bytes') {
      this.nested(kind, value as Message);
    } else {
      const data = value as string | Uint8Array;
      const size = Buffer.byteLength(data);
      this.varint(size);
      this.reserve(size);
      if (typeof data === 'string') this.buffer.write(data, this.length);
      else this.buffer.set(data, this.length);
      this.length += size;
    }
  }

  /** nested writes a message in place, after one byte for its size. A message of 128 bytes or more must then move. */
  nested(type: string, message: Message): void {
    this.varint(0);
    const start = this.length;
    this.message(type, message);
    const size = this.length - start;
    let more = 0;
    for (let rest = size >>> 7; rest > 0; rest >>>= 7) more++;
    if (more > 0) {
      this.reserve(more);
      this.buffer.copyWithin(start + more, start, start + size);
    }
    this.length = start - 1;
    this.varint(size);
    this.length += size;
  }

  message(type: string, message: Message): void {
    for (const [number, name, kind, label] of fields[type] ?? []) {
      const value = message[name];
      if (value === undefined || value === null) continue;
      if (label === 'map') {
        for (const [key, item] of Object.entries(value)) this.field(number, kind, { key, value: item });
      } else if (label === 'repeated') {
        for (const item of value as unknown[]) this.field(number, kind, item);
      } else if (label === 'optional' || value !== zeros[kind]) {
        this.field(number, kind, value);
      }
    }
  }
}

export function encode(type: string, message: object): Buffer {
  const writer = new Writer();
  writer.message(type, message as Message);
  return writer.buffer.subarray(0, writer.length);
}

/** decode ignores unknown fields. It throws a RangeError if the data ends early. */
export function decode<T>(type: string, bytes: Uint8Array): T {
  const data = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  const message: Message = {};
  for (const [, name, kind, label] of fields[type] ?? []) {
    if (label !== 'optional') message[name] = label === 'map' ? {} : label === 'repeated' ? [] : zeros[kind];
  }
  let at = 0;
  const readVarint = (): number => {
    const first = at;
    let value = 0;
    for (let scale = 1, byte = 128; byte > 127; scale *= 128) {
      byte = data.readUInt8(at++);
      value += (byte & 127) * scale;
    }
    if (at - first < 10) return value;
    const bits = data.subarray(first, at).reduceRight((sum, byte) => (sum << 7n) | BigInt(byte & 127), 0n);
    return Number(BigInt.asIntN(64, bits));
  };
  const readValue = (wireType: number, kind: string): unknown => {
    if (wireType === varint) return kind === 'bool' ? readVarint() !== 0 : readVarint();
    const size = wireType === delimited ? readVarint() : wireType === fixed64 ? 8 : 4;
    at += size;
    if (size < 0 || at > data.length) throw new RangeError(`a ${type} ends early`);
    if (wireType !== delimited) return size === 8 ? data.readDoubleLE(at - size) : data.readFloatLE(at - size);
    if (kind === 'string') return data.toString('utf8', at - size, at);
    return kind === 'bytes' ? data.subarray(at - size, at) : decode(kind, data.subarray(at - size, at));
  };
  while (at < data.length) {
    const tag = readVarint();
    const [, name, kind = 'bytes', label] = fieldsByNumber.get(type)?.get(tag >>> 3) ?? [];
    const value = readValue(tag & 7, kind);
    if (name === undefined) continue;
    if (label === 'map') (message[name] as Message)[String((value as Message).key)] = (value as Message).value;
    else if (label === 'repeated') (message[name] as unknown[]).push(value);
    else message[name] = value;
  }
  return message as T;
}
