package main

import (
	"cmp"
	"slices"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

const sweepEvery = 30 * time.Second

// People is the state of a lobby.
type People struct {
	Present []string `json:"present"`
	// Recent has the users who have called since the last sweep.
	Recent []string `json:"recent"`
}

// Lobby publishes the present users whenever they change.
type Lobby struct {
	limpet.Stored[People]

	sweep *limpet.Method[none, none]
}

// Here marks the caller as present, and returns all present users.
func (l *Lobby) Here(ctx limpet.Context, _ none) ([]string, error) {
	user := cmp.Or(limpet.User(ctx), "guest")
	if len(l.State.Present) == 0 {
		if err := l.sweep.SetTimer(ctx, "sweep", sweepEvery, none{}); err != nil {
			return nil, err
		}
	}
	if !slices.Contains(l.State.Recent, user) {
		l.State.Recent = append(l.State.Recent, user)
	}
	if slices.Contains(l.State.Present, user) {
		return l.State.Present, nil
	}
	l.State.Present = append(l.State.Present, user)
	return l.State.Present, l.Publish(ctx, l.State.Present)
}

// Sweep is the method of the timer. It removes the users who haven't called since the last sweep.
func (l *Lobby) Sweep(ctx limpet.Context, _ none) (none, error) {
	before := len(l.State.Present)
	staying := slices.DeleteFunc(l.State.Present, func(user string) bool { return !slices.Contains(l.State.Recent, user) })
	l.State = People{Present: staying}
	if len(staying) < before {
		if err := l.Publish(ctx, staying); err != nil {
			return none{}, err
		}
	}
	if len(staying) == 0 {
		return none{}, nil
	}
	return none{}, l.sweep.SetTimer(ctx, "sweep", sweepEvery, none{})
}

func declareLobbies(client *limpet.Client) *limpet.Class[*Lobby] {
	var sweep *limpet.Method[none, none]
	lobbies := limpet.NewClass(client, "lobby", func() *Lobby { return &Lobby{sweep: sweep} }, limpet.ClassOptions{})
	sweep = limpet.NewMethod(lobbies, "sweep", (*Lobby).Sweep, limpet.WithTimerOnly()) // two early sweeps would remove everybody
	limpet.NewMethod(lobbies, "here", (*Lobby).Here)
	return lobbies
}
