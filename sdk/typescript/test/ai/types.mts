// The compiler checks this file, and nothing runs it.
import {
  generateText,
  isStepCount,
  type LanguageModel,
  Output,
  streamText,
  ToolLoopAgent,
  tool,
  type UIMessage,
} from 'ai';
import { App, Stored } from 'limpet';
import { atMostOnce, Chat, chatMethods, durable, History, withoutStep } from 'limpet/ai';
import { z } from 'zod';

declare const model: LanguageModel;
type Equal<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
declare function expectType<Expected>(): <Actual>(
  value: Actual,
  ...wrong: Equal<Actual, Expected> extends true ? [] : [never]
) => void;

const refund = tool({ inputSchema: z.object({ dollars: z.number() }), execute: async ({ dollars }) => ({ dollars }) });
tool({ inputSchema: z.object({}), execute: (_, { stepId }) => expectType<string | undefined>()(stepId) });
const agent = { model, instructions: 'Help.', tools: { refund: atMostOnce(refund) }, stopWhen: isStepCount(5) };
type Receipt = { dollars: number } | undefined;

export class Support extends Stored<object> {
  history = new History({ recent: 20 });

  async say(prompt: string): Promise<string> {
    const generated = await generateText({ ...durable(agent), prompt });
    expectType<Receipt>()(generated.staticToolResults[0]?.output);
    const streamed = streamText({ ...durable(agent), messages: await this.history.messages() });
    expectType<Receipt>()((await streamed.staticToolResults)[0]?.output);
    await this.history.add(prompt, streamed, generated);
    const looped = await new ToolLoopAgent(durable(agent)).generate({ prompt });
    expectType<Receipt>()(looped.staticToolResults[0]?.output);

    const inline = durable({
      ...agent,
      toolChoice: 'required',
      activeTools: ['refund'],
      toolApproval: { refund: 'user-approval' },
      prepareStep: ({ stepNumber }) => (stepNumber > 1 ? { model } : undefined),
      onStepEnd: ({ text }) => expectType<string>()(text),
    });
    await generateText({ ...inline, prompt });

    const output = Output.object({ schema: z.object({ n: z.number() }) });
    expectType<{ n: number }>()((await generateText({ ...durable({ model, output }), prompt })).output);
    const result = await this.history.run({ ...agent, output }, prompt);
    expectType<{ n: number }>()(await result.output);
    expectType<Receipt>()((await result.staticToolResults)[0]?.output);
    // @ts-expect-error: the settings need a model
    durable({ tools: agent.tools });
    return (await this.history.run(agent, prompt)).text;
  }
}

class Conversation extends Chat<{ title: string }> {
  override history = new History({ recent: 5 });
  agent = {
    ...agent,
    tools: {
      ...agent.tools,
      rename: withoutStep(
        tool({
          inputSchema: z.object({ title: z.string() }),
          execute: ({ title }) => {
            this.state.title = title;
          },
        }),
      ),
    },
  };

  other(): void {}
}

export class WithGetter extends Chat {
  get agent() {
    return { ...agent, instructions: this.key };
  }
}

const methods = { ...chatMethods, other: { retries: 1 } };
const chats = new App().stateful(Conversation, { state: { title: '' }, methods });
expectType<number | undefined>()((await chats.key('ann').messages()).turns[0]?.position);
export const shown: UIMessage[] = (await chats.key('ann').messages()).turns.flatMap(({ messages }) => messages);
