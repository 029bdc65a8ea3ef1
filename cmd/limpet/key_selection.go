package main

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/class"
)

// keySelection selects stored keys: one key, the keys with a prefix, or a whole class.
type keySelection struct {
	// command is the command line before the class, for hints.
	command string
	class   string
	// At most one of key and prefix is set.
	key, prefix string
}

// parseKeySelection reads CLASS or CLASS/KEY, and the value of --prefix.
func parseKeySelection(command, name, prefix string) (keySelection, error) {
	className, key, hasKey := strings.Cut(name, "/")
	s := keySelection{command: command, class: className, key: key, prefix: prefix}
	switch {
	case hasKey && key == "": // an empty variable in a script must not select the whole class
		return s, &exitError{code: exitUsage, err: input.Invalid("CLASS/KEY", name, "must have a key after the slash", "for a whole class, use `"+s.commandFor(prefix)+"`")}
	case hasKey && prefix != "":
		return s, &exitError{code: exitUsage, err: input.Invalid("CLASS", name, "must have no key if --prefix is set", "use `"+s.commandFor(key+prefix)+"`")}
	}
	return s, nil
}

// commandFor returns the command line for the keys of the class that begin with prefix.
func (s keySelection) commandFor(prefix string) string {
	line := commandWithValue(s.command+" {}", s.class)
	if prefix == "" {
		return line
	}
	return line + " " + commandWithValue("--prefix {}", prefix)
}

// String describes a class or a prefix.
func (s keySelection) String() string {
	if s.prefix == "" {
		return output.Key(s.class)
	}
	return fmt.Sprintf("%s with the prefix %s", output.Key(s.class), output.Key(s.prefix))
}

// request returns a request for the largest page of the selected keys. For one key, the pages also have longer keys.
func (s keySelection) request() *limpetv1.ListStatesRequest {
	if s.key != "" {
		return &limpetv1.ListStatesRequest{Space: s.class, Prefix: s.key, Limit: 1}
	}
	return &limpetv1.ListStatesRequest{Space: s.class, Prefix: s.prefix, Limit: class.MaxStoredKeysPerCall}
}

// emptyText returns the note for a class or a prefix without keys.
func (s keySelection) emptyText() string {
	if rest, hasClass := strings.CutPrefix(s.prefix, s.class+"/"); hasClass {
		return fmt.Sprintf("no stored keys found in %s; write the prefix without the class: `%s`", s, s.commandFor(rest))
	}
	return fmt.Sprintf("no stored keys found in %s; the name of a class includes its namespace", s)
}

// checkSelectedKey returns an error if s selects one key, and nothing is stored for it. If the key is also the prefix of other
// keys, it shows the command for all of them.
func (c *client) checkSelectedKey(ctx context.Context, s keySelection) error {
	if s.key == "" {
		return nil
	}
	var page *limpetv1.ListStatesResponse
	err := c.call(ctx, c.timeout, func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		page, err = limpetv1.NewMemberClient(conn).ListStates(ctx, s.request())
		return err
	})
	name, hint := output.Key(s.class+"/"+s.key), "for all keys that begin with this text, use `"+s.commandFor(s.key)+"`"
	switch keys := page.GetKeys(); {
	case err != nil:
		return err
	case len(keys) == 0 || keys[0].GetKey() != s.key:
		return &exitError{code: exitNotFound, err: fmt.Errorf("nothing is stored for the key %s; %s", name, hint)}
	case page.GetNext() != "":
		return c.printNote("%s is one key; %s", name, hint)
	}
	return nil
}
