package main

import (
	"cmp"

	limpet "github.com/limpet-dev/limpet/client"
)

// Details is the state of a profile.
type Details struct {
	Nickname string `json:"nickname"`
	// OldName is the nickname of a key that only earlier code has changed.
	OldName string `json:"name,omitempty"`
}

// Profile reads its nickname under both names.
type Profile struct{ limpet.Stored[Details] }

// Greet returns a greeting with the nickname.
func (p *Profile) Greet(limpet.Context, none) (string, error) {
	return "Hello, " + cmp.Or(p.State.Nickname, p.State.OldName), nil
}

// Rename stores a nickname, and removes the old field.
func (p *Profile) Rename(_ limpet.Context, nickname string) (none, error) {
	p.State.Nickname, p.State.OldName = nickname, ""
	return none{}, nil
}

func declareProfiles(client *limpet.Client) *limpet.Class[*Profile] {
	options := limpet.ClassOptions{Version: 2} // keeps keys away from the workers with the old code
	profiles := limpet.NewClass(client, "profile", func() *Profile { return &Profile{} }, options)
	limpet.NewMethod(profiles, "greet", (*Profile).Greet)
	limpet.NewMethod(profiles, "rename", (*Profile).Rename)
	return profiles
}
