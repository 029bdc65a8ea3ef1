// An ordinary page for useChat. Only the transport and the first messages come from Limpet.
import { type UseChatHelpers, useChat } from '@ai-sdk/react';
import { getToolName, isToolUIPart, lastAssistantMessageIsCompleteWithApprovalResponses, type UIMessage } from 'ai';
import { LimpetTransport } from 'limpet/ai';
import { useEffect, useState } from 'react';
import { createRoot } from 'react-dom/client';

const id = 'support';
const getTicket = async () => (await fetch('/ticket', { method: 'POST' })).text();
const transport = new LimpetTransport(getTicket, { onError: (error) => alert(error.message) });

function Conversation({ messages }: { messages: UIMessage[] }) {
  const sendAutomaticallyWhen = lastAssistantMessageIsCompleteWithApprovalResponses;
  const chat = useChat({ id, resume: true, transport, messages, sendAutomaticallyWhen });
  const { setMessages, resumeStream } = chat;
  useEffect(() => transport.follow({ id, setMessages, resumeStream }), [setMessages, resumeStream]); // other tabs

  const [text, setText] = useState('');
  const isBusy = chat.status === 'submitted' || chat.status === 'streaming';
  const canRegenerate = !isBusy && chat.messages.slice(-2).some(({ role }) => role === 'user');

  async function showOlder() {
    const older = await transport.olderMessages(id);
    setMessages((newer) => [...older, ...newer]);
  }

  return (
    <>
      {transport.hasOlderMessages(id) && (
        <button type="button" onClick={showOlder}>
          Show older messages
        </button>
      )}
      <div role="log" aria-busy={isBusy}>
        {chat.messages.map((message) => (
          <div key={message.id} className={message.role}>
            {message.parts.map((part, index) => (
              // biome-ignore lint/suspicious/noArrayIndexKey: parts have no IDs, and never move
              <Part key={index} part={part} chat={chat} />
            ))}
          </div>
        ))}
      </div>
      <p role="alert">{chat.error?.message ?? transport.errorOf(id, chat.messages.at(-1)?.id ?? '')}</p>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          chat.sendMessage({ text });
          setText('');
        }}
      >
        <input aria-label="Message" value={text} onChange={(event) => setText(event.target.value)} required />
        <button type="submit" disabled={isBusy}>
          Send
        </button>
        <button type="button" disabled={!isBusy} onClick={() => chat.stop()}>
          Stop
        </button>
        <button type="button" disabled={!canRegenerate} onClick={() => chat.regenerate()}>
          Regenerate
        </button>
      </form>
    </>
  );
}

function Part({ part, chat }: { part: UIMessage['parts'][number]; chat: UseChatHelpers<UIMessage> }) {
  if (part.type === 'text') return <p>{part.text}</p>;
  if (!isToolUIPart(part)) return null;
  const decide = (approved: boolean) => chat.addToolApprovalResponse({ id: part.approval?.id ?? '', approved });
  const outcome = part.state === 'output-denied' ? 'Declined.' : (part.errorText ?? part.output ?? '…');
  return (
    <p className="tool">
      <code>{`${getToolName(part)} ${JSON.stringify(part.input ?? {})} `}</code>
      {part.state === 'approval-requested' ? (
        <>
          <button type="button" onClick={() => decide(true)}>
            Approve
          </button>
          <button type="button" onClick={() => decide(false)}>
            Decline
          </button>
        </>
      ) : (
        String(outcome)
      )}
    </p>
  );
}

const root = createRoot(document.getElementById('root') as HTMLElement);
transport.messages(id).then(
  (messages) => root.render(<Conversation messages={messages} />),
  (error) => root.render(<p role="alert">{error.message}</p>),
);
