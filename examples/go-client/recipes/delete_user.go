package main

import (
	"context"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// Diary has personal data. Its key begins with the user's ID and a colon.
type Diary struct {
	limpet.Stored[struct{}]

	Entries limpet.StoredList[string] `json:"entries"`
}

// Write adds an entry, and returns the number of entries.
func (d *Diary) Write(ctx limpet.Context, text string) (int, error) {
	if err := d.Entries.Append(ctx, text); err != nil {
		return 0, err
	}
	return d.Entries.Len(ctx)
}

// DeleteUser deletes all diaries of a user, and returns the time by which the cluster's copies are gone too.
func DeleteUser(ctx context.Context, client *limpet.Client, user string) (time.Time, error) {
	prefix, err := KeyOf(user, "")
	if err != nil {
		return time.Time{}, err
	}
	for {
		keys, err := client.ListKeys(ctx, "diary", limpet.KeyRange{Prefix: prefix})
		if err != nil {
			return time.Time{}, err
		}
		if len(keys) == 0 {
			return time.Now().Add(8 * 24 * time.Hour), nil // with the default settings
		}
		for _, key := range keys {
			if _, err := client.DeleteKey(ctx, "diary", key); err != nil {
				return time.Time{}, err
			}
		}
	}
}

func declareDiaries(client *limpet.Client) *limpet.Class[*Diary] {
	options := limpet.ClassOptions{Unrecorded: true} // the history keeps no arguments and results
	diaries := limpet.NewClass(client, "diary", func() *Diary { return &Diary{} }, options)
	limpet.NewMethod(diaries, "write", (*Diary).Write)
	return diaries
}
