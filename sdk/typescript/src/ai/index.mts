/**
 * Durable agents for the AI SDK 7. Each request to a model and each tool call is a step, so a later attempt continues
 * where its worker has died.
 *
 * @packageDocumentation
 */

export { LimpetTransport } from '../browser/chat.mjs';
export { Chat, type ChatPage, chatMethods } from './chat.mjs';
export type { ChatRequest } from './chat-request.mjs';
export { type AgentSettings, durable } from './durable.mjs';
export { History, type HistoryOptions } from './history.mjs';
export { atMostOnce, withoutStep } from './tools.mjs';
export type { Turn } from './turn.mjs';
