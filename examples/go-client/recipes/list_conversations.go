package main

import (
	"context"
	"fmt"
	"strings"

	limpet "github.com/limpet-dev/limpet/client"
)

// Heading is the state of a thread.
type Heading struct {
	Title string `json:"title"`
}

// Thread is a conversation. Its key begins with the user's ID and a colon.
type Thread struct{ limpet.Stored[Heading] }

// Say returns the title, which is the beginning of the first text.
func (t *Thread) Say(_ limpet.Context, text string) (string, error) {
	if t.State.Title == "" {
		letters := []rune(text)
		t.State.Title = string(letters[:min(len(letters), 40)])
	}
	return t.State.Title, nil
}

// KeyOf returns a key of a user. With an empty name, it returns the prefix of all the user's keys.
func KeyOf(user, name string) (string, error) {
	if strings.Contains(user, ":") { // the prefix of "acme" would match the keys of "acme:7"
		return "", fmt.Errorf("the user's ID %q must not contain a colon", user)
	}
	return user + ":" + name, nil
}

// ListedThread is a result of ListThreads.
type ListedThread struct{ Key, Title string }

// ListThreads returns up to 20 threads of a user. For the next page, pass the last key as after.
func ListThreads(ctx context.Context, client *limpet.Client, user, after string) ([]ListedThread, error) {
	prefix, err := KeyOf(user, "")
	if err != nil {
		return nil, err
	}
	keys, err := client.ListKeys(ctx, "thread", limpet.KeyRange{Prefix: prefix, After: after, Limit: 20})
	if err != nil {
		return nil, err
	}
	var threads []ListedThread
	for _, key := range keys {
		state, _, err := limpet.ReadState[Heading](ctx, client, "thread", key)
		if err != nil {
			return nil, err
		}
		threads = append(threads, ListedThread{Key: key, Title: state.Title})
	}
	return threads, nil
}

func declareThreads(client *limpet.Client) *limpet.Class[*Thread] {
	threads := limpet.NewClass(client, "thread", func() *Thread { return &Thread{} }, limpet.ClassOptions{})
	limpet.NewMethod(threads, "say", (*Thread).Say)
	return threads
}
