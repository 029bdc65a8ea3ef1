package main

import (
	"context"
	"unicode/utf8"

	limpet "github.com/limpet-dev/limpet/client"
)

// Message is an item of the history.
type Message struct {
	Role string `json:"role"`
	Text string `json:"text"`
}

func askModel(recent []Message) (string, error) {
	return "You said " + recent[len(recent)-1].Text, nil // call your model here
}

// Assistant keeps a conversation of any length.
type Assistant struct {
	limpet.Stored[struct{}]

	Messages limpet.StoredList[Message] `json:"messages"`
}

// Say sends the latest 20 messages to the model, and returns its answer.
func (a *Assistant) Say(ctx limpet.Context, text string) (string, error) {
	if utf8.RuneCountInString(text) > 10_000 {
		return "", &limpet.AppError{Code: "too_long", Message: "A message can have 10,000 characters."}
	}
	if err := a.Messages.Append(ctx, Message{Role: "user", Text: text}); err != nil {
		return "", err
	}
	recent, err := a.Messages.Last(ctx, 20)
	if err != nil {
		return "", err
	}
	answer, err := limpet.Step(ctx, "model", func(context.Context) (string, error) { return askModel(recent) })
	if err != nil {
		return "", err
	}
	return answer, a.Messages.Append(ctx, Message{Role: "assistant", Text: answer})
}

// Page returns up to 50 messages from the position start on.
func (a *Assistant) Page(ctx limpet.Context, start uint32) ([]Message, error) {
	return a.Messages.Read(ctx, int(start), 50)
}

func declareAssistants(client *limpet.Client) *limpet.Class[*Assistant] {
	assistants := limpet.NewClass(client, "assistant", func() *Assistant { return &Assistant{} }, limpet.ClassOptions{})
	limpet.NewMethod(assistants, "say", (*Assistant).Say)
	limpet.NewMethod(assistants, "page", (*Assistant).Page, limpet.WithShared())
	return assistants
}
