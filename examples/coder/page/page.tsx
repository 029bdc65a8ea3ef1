// A project's chat beside its preview. Both talk to the nodes directly; the backend only grants the access.
import { useChat } from '@ai-sdk/react';
import { getToolName, isToolUIPart, type UIMessage } from 'ai';
import { LimpetTransport } from 'limpet/ai';
import { useEffect, useState } from 'react';
import { createRoot } from 'react-dom/client';

const project = new URLSearchParams(location.search).get('project') ?? 'first-site';
const suggestions = [
  'Make a page for my bakery',
  'Add opening hours',
  'Make it green',
  'Undo',
  'Run git log --oneline',
];

async function askBackend(route: string): Promise<string> {
  const response = await fetch(`/${route}?${new URLSearchParams({ project })}`, { method: 'POST' });
  if (!response.ok) throw new Error(await response.text());
  return response.text();
}

const transport = new LimpetTransport(() => askBackend('ticket'), { onError: (error) => alert(error.message) });

function Page() {
  const [messages, setMessages] = useState<UIMessage[]>();
  const [url, setUrl] = useState<string>();
  const [reloads, setReloads] = useState(0);
  const [error, setError] = useState<Error>();
  useEffect(() => {
    askBackend('preview')
      .then(setUrl)
      .then(() => transport.messages(project))
      .then(setMessages, setError);
  }, []);

  return (
    <>
      <section aria-label="Chat">
        <form className="bar">
          <label htmlFor="project">Project</label>
          <input id="project" name="project" defaultValue={project} required />
          <button type="submit">Open</button>
        </form>
        <p role="alert">{error?.message}</p>
        {messages ? <Conversation messages={messages} /> : !error && <p role="status">Opening the project…</p>}
      </section>
      <section aria-label="Preview">
        <div className="bar">
          <b>Live preview</b>
          <button type="button" onClick={() => setReloads(reloads + 1)}>
            Reload
          </button>
        </div>
        {url && <iframe key={reloads} title="Preview" src={url} />}
      </section>
    </>
  );
}

function Conversation({ messages }: { messages: UIMessage[] }) {
  const chat = useChat({ id: project, resume: true, transport, messages });
  const { setMessages, resumeStream } = chat;
  useEffect(() => transport.follow({ id: project, setMessages, resumeStream }), [setMessages, resumeStream]);
  const [text, setText] = useState('');
  const isBusy = chat.status === 'submitted' || chat.status === 'streaming';

  async function showOlder() {
    const older = await transport.olderMessages(project);
    setMessages((newer) => [...older, ...newer]);
  }

  return (
    <>
      <div className="scroller">
        <div>
          {transport.hasOlderMessages(project) && (
            <button type="button" onClick={showOlder}>
              Show older messages
            </button>
          )}
          <div role="log" aria-busy={isBusy}>
            {chat.messages.map((message) => (
              <div key={message.id} className={message.role}>
                {message.parts.map((part, index) => (
                  // biome-ignore lint/suspicious/noArrayIndexKey: parts have no IDs, and never move
                  <Part key={index} part={part} />
                ))}
              </div>
            ))}
          </div>
          <p role="status">{isBusy && 'Working…'}</p>
          <p role="alert">{chat.error?.message}</p>
        </div>
      </div>
      <div className="suggestions">
        {suggestions.map((text) => (
          <button key={text} type="button" disabled={isBusy} onClick={() => chat.sendMessage({ text })}>
            {text}
          </button>
        ))}
      </div>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          chat.sendMessage({ text });
          setText('');
        }}
      >
        <input
          aria-label="Message"
          placeholder="Ask for a change"
          value={text}
          onChange={(event) => setText(event.target.value)}
          required
        />
        <button type="submit" disabled={isBusy}>
          Send
        </button>
        <button type="button" disabled={!isBusy} onClick={() => chat.stop()}>
          Stop
        </button>
      </form>
    </>
  );
}

function Part({ part }: { part: UIMessage['parts'][number] }) {
  if (part.type === 'text') return <p>{part.text}</p>;
  if (!isToolUIPart(part)) return null;
  const { path, command } = (part.input ?? {}) as { path?: unknown; command?: unknown };
  const isUnknown = String(part.output).startsWith('The outcome is unknown'); // The adapter tells the model so.
  const problem = isUnknown ? 'Interrupted.' : part.errorText;
  return (
    <p className={`tool ${problem ? 'output-error' : part.state}`}>
      {`${getToolName(part)} ${path ?? command ?? ''}`}
      {problem && <small>{problem}</small>}
    </p>
  );
}

createRoot(document.getElementById('root') as HTMLElement).render(<Page />);
