//go:build !linux

package workerport

import (
	"errors"

	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

func findListeners(int) ([]supervisor.Socket, error) { return nil, errors.ErrUnsupported }
