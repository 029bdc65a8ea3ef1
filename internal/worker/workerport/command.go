package workerport

// This file checks a command, and finds its program and its environment.

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

// Command describes the process of a port.
type Command struct {
	// Args contains the program and its arguments. No shell reads them. A program without a slash is looked up in the PATH that
	// the process gets, and a relative path starts at Dir.
	Args []string
	// Dir is the working directory. If it is empty, the process gets the host's.
	Dir string
	// Env is added to the host's PATH, HOME and LANG, and can replace them. PORT is always the port's number.
	Env map[string]string

	// NoWait makes [Instance.Start] return before the process listens.
	NoWait bool
	// InLoad is true if the instance's load waits for the start. The rest of the load may prepare the server, so the instance must
	// be loaded again if the process listens and later ends by itself; see [Instance.NeedsReload].
	InLoad bool
}

// check returns an error if the command can never work. A missing program or directory can still appear.
func (c Command) check() error {
	if len(c.Args) == 0 || c.Args[0] == "" {
		return fmt.Errorf("the arguments are %q: must start with the name of a program", c.Args)
	}
	if i := slices.IndexFunc(c.Args, hasZeroByte); i >= 0 {
		return fmt.Errorf("argument %d is %q: must not contain a zero byte", i, c.Args[i])
	}
	if hasZeroByte(c.Dir) {
		return fmt.Errorf("the working directory is %q: must not contain a zero byte", c.Dir)
	}
	for _, name := range slices.Sorted(maps.Keys(c.Env)) {
		if name == "" || strings.ContainsAny(name, "=\x00") {
			return fmt.Errorf("env has the name %q: must not be empty, or contain = or a zero byte", name)
		}
		if hasZeroByte(c.Env[name]) { // the value can be a secret
			return fmt.Errorf("the value of %s in env must not contain a zero byte", name)
		}
	}
	return nil
}

// resolve finds the command's directory and program, and returns the command as the supervisor needs it.
func (c Command) resolve(number int) (resolved supervisor.Command, err error) {
	if err := c.check(); err != nil { // no start has checked a restored command
		return resolved, err
	}
	resolved.Args = c.Args
	if resolved.Dir, err = filepath.Abs(c.Dir); err != nil {
		return resolved, fmt.Errorf("find the working directory %q: %w", c.Dir, err)
	}
	if info, err := os.Stat(resolved.Dir); err != nil || !info.IsDir() {
		return resolved, errors.Join(fmt.Errorf("the working directory is %q: must be a directory that exists", resolved.Dir), err)
	}
	env := map[string]string{}
	for _, name := range []string{"PATH", "HOME", "LANG"} {
		if value, isSet := os.LookupEnv(name); isSet {
			env[name] = value
		}
	}
	maps.Copy(env, c.Env)
	env["PORT"] = strconv.Itoa(number)
	for _, name := range slices.Sorted(maps.Keys(env)) {
		resolved.Env = append(resolved.Env, name+"="+env[name])
	}
	resolved.Path, err = findProgram(c.Args[0], resolved.Dir, env["PATH"])
	return resolved, err
}

func hasZeroByte(text string) bool { return strings.Contains(text, "\x00") }

// findProgram returns the absolute path of a program. exec.LookPath alone would use the PATH and the directory of the host.
func findProgram(name, dir, searchPath string) (string, error) {
	check := func(path string) (string, error) {
		if !filepath.IsAbs(path) {
			path = dir + string(filepath.Separator) + path // Join would remove "..", which is wrong behind a link
		}
		return exec.LookPath(path)
	}
	if filepath.Base(name) != name {
		return check(name)
	}
	for _, entry := range filepath.SplitList(searchPath) {
		if entry == "" { // a stray colon must not run a file of the working directory
			continue
		}
		if path, err := check(entry + string(filepath.Separator) + name); err == nil {
			return path, nil
		}
	}
	hint := ""
	if strings.Contains(name, " ") {
		hint = "; no shell reads the command, so pass each argument separately"
	}
	return "", fmt.Errorf("found no program %q in the PATH %q%s", name, searchPath, hint)
}
