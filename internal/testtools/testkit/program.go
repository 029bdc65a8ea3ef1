package testkit

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// BuildProgram returns the path of the limpet program. If the variable LIMPET_BIN is set, BuildProgram returns its
// value: `make test` builds the program once for all tests. Otherwise, BuildProgram compiles the program into dir.
func BuildProgram(ctx context.Context, dir string) (string, error) {
	if program := os.Getenv("LIMPET_BIN"); program != "" {
		return program, nil
	}
	program := filepath.Join(dir, "limpet")
	build := exec.CommandContext(ctx, "go", "build", "-o", program, "github.com/limpet-dev/limpet/cmd/limpet")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build limpet: %w\n%s", err, out)
	}
	return program, nil
}
