// Small components that all screens use.
import type { ComponentChildren } from 'preact';
import { ago, duration, stamp } from '../lib/format';
import { now } from '../lib/live';
import { Copy } from './copy';
import { Icon, type IconName } from './icons';
import { showJson } from './json';

/** Shows how long ago a time was. The tooltip contains the time itself. With `past`, the text is "3s ago" or "now". */
export function Ago({ ms, past }: { ms: number; past?: boolean }) {
  const text = ago(ms, now.value);
  return ms ? <time title={stamp(ms)}>{text}{past && text !== 'now' && ' ago'}</time> : <span class="muted">–</span>;
}

/** Shows a duration that continues to grow. At the time `at`, when the node last sent it, it was `seconds` long. */
export function Lasting({ seconds, at }: { seconds: number; at: number }) {
  return <span>{duration(Math.floor(seconds + Math.max(0, now.value - at) / 1000) * 1000)}</span>;
}

/** Shows a remaining time that becomes shorter. At the time `at`, it was `seconds` long. */
export function Left({ seconds, at }: { seconds: number; at: number }) {
  return <span class="countdown">{duration(Math.ceil(seconds - Math.max(0, now.value - at) / 1000) * 1000)}</span>;
}

export function Command({ text }: { text: string }) {
  return (
    <span class="command">
      <code>{text.split(/(--[\w-]+)/).map((part, i) => (i % 2 ? <span key={i}>{part}</span> : part))}</code>
      <Copy text={text} label="Copy command" />
    </span>
  );
}

/** The heading of a screen, with buttons for the command and the JSON that contain the same data. */
export function Head(p: { title: ComponentChildren; sub?: ComponentChildren; cli?: string; json?: unknown; children?: ComponentChildren }) {
  return (
    <header class="head">
      <div class="title">
        <h1 tabIndex={-1}>{p.title}</h1>
        {p.sub && <p class="sub">{p.sub}</p>}
      </div>
      {p.children && <div class="acts">{p.children}</div>}
      {(p.cli || p.json !== undefined) && (
        <div class="same">
          {p.cli && <Command text={p.cli} />}
          {p.json !== undefined && (
            <button type="button" class="ghost" onClick={() => showJson(p.cli ?? '', p.json)}>
              <Icon name="code" size={14} /> JSON
            </button>
          )}
        </div>
      )}
    </header>
  );
}

export function Card(p: { title?: ComponentChildren; note?: ComponentChildren; class?: string; children: ComponentChildren }) {
  return (
    <section class={`card ${p.class ?? ''}`}>
      {p.title && (
        <div class="card-head">
          <h2>{p.title}</h2>
          {p.note && <span class="muted">{p.note}</span>}
        </div>
      )}
      {p.children}
    </section>
  );
}

/** Shown instead of an empty list. It explains why there is nothing, and what to do. */
export function Empty({ icon, title, children, commands = [] }: { icon: IconName; title: string; children?: ComponentChildren; commands?: string[] }) {
  return (
    <div class="empty">
      <Icon name={icon} size={28} />
      <h2>{title}</h2>
      {children && <p>{children}</p>}
      {commands.map((c) => <Command key={c} text={c} />)}
    </div>
  );
}

/** Shown until a feed has data: a loading indicator, or the error. */
export function Pending({ error }: { error?: string }) {
  if (error) return <p class="notice bad" role="alert"><Icon name="alert" /> <span>{error}</span></p>;
  return <div class="loading" role="status" aria-label="Loading"><i /><i /><i /></div>;
}

export function Slots({ used, total, wide, unit = 'slots' }: { used: number; total: number; wide?: boolean; unit?: string }) {
  const share = total > 0 ? Math.min(1, used / total) : 0;
  return (
    <span class={`slots ${wide ? 'wide' : ''}`} title={`${used} of ${total} ${unit} in use`}>
      <span class="track" aria-hidden="true"><i class={share >= 1 ? 'full' : ''} style={{ width: `${share * 100}%` }} /></span>
      <span class="figure">{used}<span class="muted">/{total}</span></span>
    </span>
  );
}

export interface Tab { id: string; title: string; note?: ComponentChildren }

export function Tabs({ tabs, value, onPick, label }: { tabs: Tab[]; value: string; onPick: (id: string) => void; label: string }) {
  return (
    <div class="tabs" role="group" aria-label={label}>
      {tabs.map((t) => (
        <button type="button" key={t.id} aria-pressed={t.id === value} onClick={() => onPick(t.id)}>
          {t.title}
          {t.note !== undefined && <span class="note">{t.note}</span>}
        </button>
      ))}
    </div>
  );
}

export function Facts({ rows }: { rows: [string, ComponentChildren][] }) {
  return (
    <dl class="facts">
      {rows.filter(([, v]) => v !== undefined && v !== null && v !== '' && v !== false).map(([k, v]) => (
        <div key={k}><dt>{k}</dt><dd>{v}</dd></div>
      ))}
    </dl>
  );
}

/** A card with an important number and its label. */
export function Figure({ label, value, note, children }: { label: string; value: ComponentChildren; note?: ComponentChildren; children?: ComponentChildren }) {
  return (
    <div class="figure-card">
      <span class="label">{label}</span>
      <span class="value">{value}</span>
      {note && <span class="muted">{note}</span>}
      {children}
    </div>
  );
}
