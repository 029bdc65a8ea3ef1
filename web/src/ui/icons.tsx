// Icons are line drawings on a 24 by 24 grid, in the colour of the text beside them.
const paths = {
  menu: 'M4 7h16M4 12h16M4 17h16',
  search: 'M11 5a6 6 0 1 0 0 12 6 6 0 0 0 0-12zM15.5 15.5 20 20',
  keys: 'M4 7h16v10H4zM7.5 10.5h.01M11 10.5h.01M14.5 10.5h.01M8.5 14h7',
  play: 'M8 5.5v13l10-6.5z',
  pause: 'M8.5 6v12M15.5 6v12',
  copy: 'M9 9h10v10H9zM5 15V5h10',
  check: 'M5 12.5 10 17.5 19 7',
  done: 'M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16zM8.5 12.2l2.4 2.4 4.6-5',
  failed: 'M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16zM9.2 9.2l5.6 5.6M14.8 9.2l-5.6 5.6',
  running: 'M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16zM10.5 9v6l4.5-3z',
  waiting: 'M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16zM12 8v4.2l2.8 1.8',
  blocked: 'M8.5 4.8 5 8.6M4.2 13l2 4.7M11 20l4.7-.9M19 15.4l.9-4.6M16.6 5.6 12 4',
  cancelled: 'M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16zM6.5 17.5l11-11',
  skipped: 'M6 7l6 5-6 5M13 7l6 5-6 5',
  retry: 'M19 12a7 7 0 1 1-2.2-5.1M19 4v4h-4',
  sent: 'M4 12h13M12 6.5l5.5 5.5-5.5 5.5',
  alert: 'M12 4.5 21 19.5H3zM12 10v4.5M12 17h.01',
  info: 'M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16zM12 11v5M12 8h.01',
  overview: 'M4 6h16M7 6v5M12 6v9M17 6v5M5 11h4v4H5zM10 15h4v4h-4zM15 11h4v4h-4z',
  runs: 'M4 6h9M4 12h13M4 18h7M17 4l3 2-3 2z',
  workers: 'M7 7h10v10H7zM10 4v3M14 4v3M10 17v3M14 17v3M4 10h3M4 14h3M17 10h3M17 14h3',
  classes: 'M12 4l7 4v8l-7 4-7-4V8zM5 8l7 4 7-4M12 12v8',
  key: 'M8 12a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM11 13l8-8M16 8l3 3',
  pins: 'M9 4h6l-1 6 3 3H7l3-3zM12 13v7',
  queue: 'M7 4h10M7 20h10M8 4c0 4 8 4.5 8 8s-8 4-8 8M16 4c0 4-8 4.5-8 8s8 4 8 8',
  workflows: 'M4 9.5h5v5H4zM15 4h5v5h-5zM15 15h5v5h-5zM9 12h3V6.5h3M12 12v5.5h3',
  triggers: 'M13 3.5 5.5 13.5H11l-1 7 8-10.5h-5.5z',
  limits: 'M5 17.5a8 8 0 1 1 14 0M12 14.5l4-5M12 14.5h.01',
  events: 'M3 12h4l2.5-6 4.5 12 2.5-6H21',
  lab: 'M10 4v6l-5 8.5c-.4.8 0 1.5 1 1.5h12c1 0 1.4-.7 1-1.5L14 10V4M8.5 4h7M7.5 15h9',
  settings: 'M4 7h9M17 7h3M15 5v4M4 17h3M11 17h9M9 15v4M4 12h3M7 12h13',
  leader: 'M4.5 17 4 8l4.5 3.5L12 6l3.5 5.5L20 8l-.5 9zM5 20h14',
  next: 'M9.5 6l6 6-6 6',
  back: 'M14.5 6l-6 6 6 6',
  down: 'M6 9.5l6 6 6-6',
  out: 'M10 5H5v14h14v-5M13 5h6v6M19 5l-8.5 8.5',
  sun: 'M12 8.5a3.5 3.5 0 1 0 0 7 3.5 3.5 0 0 0 0-7zM12 3v2M12 19v2M3 12h2M19 12h2M5.6 5.6 7 7M17 17l1.4 1.4M5.6 18.4 7 17M17 7l1.4-1.4',
  moon: 'M19 14.5A7.5 7.5 0 0 1 9.5 5a7.5 7.5 0 1 0 9.5 9.5z',
  system: 'M4 5h16v11H4zM9 20h6M12 16v4',
  code: 'M8.5 7 4 12l4.5 5M15.5 7l4.5 5-4.5 5',
  plus: 'M12 5v14M5 12h14',
  close: 'M6 6l12 12M18 6L6 18',
  power: 'M12 4v8M7.5 7a7 7 0 1 0 9 0',
  star: 'M12 4.5l2.3 4.9 5.2.7-3.8 3.7.9 5.3-4.6-2.6-4.6 2.6.9-5.3-3.8-3.7 5.2-.7z',
};

export type IconName = keyof typeof paths;

export function Icon({ name, size = 16, class: cls = '' }: { name: IconName; size?: number; class?: string }) {
  return (
    <svg class={`icon ${cls}`} width={size} height={size} viewBox="0 0 24 24" aria-hidden="true" focusable="false">
      <path d={paths[name]} />
    </svg>
  );
}

/** The logo: a limpet on its rock. */
export function Mark({ size = 22 }: { size?: number }) {
  return (
    <svg class="mark" width={size} height={size} viewBox="0 0 24 24" aria-hidden="true" focusable="false">
      <path class="shell" d="M2 18.5C4 10.5 8 4.5 12 4.5s8 6 10 14z" />
      <path class="ribs" d="M12 7v9.5M9.4 8.8 7 16.5M14.6 8.8l2.4 7.7" />
    </svg>
  );
}
