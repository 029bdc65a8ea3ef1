package main

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	limpet "github.com/limpet-dev/limpet/client"
)

// sizedProbe and storedSizedProbe are the classes with "sized" in their names.
type sizedProbe struct {
	probe

	GPU limpet.Resource
}

type storedSizedProbe struct {
	storedProbe

	GPU limpet.Resource `amount:"14"`
}

func declareSized(c *limpet.Client, name string) limpet.AnyClass {
	if strings.HasPrefix(name, "stored") {
		class := limpet.NewClass(c, qualify(name), func() *storedSizedProbe {
			p := new(storedSizedProbe)
			p.client, p.amount = c, func() float64 { return p.GPU.Amount() }
			return p
		}, limpet.ClassOptions{})
		limpet.NewMethod(class, "run", (*storedSizedProbe).run)
		return class
	}
	class := limpet.NewClass(c, qualify(name), func() *sizedProbe {
		p := new(sizedProbe)
		p.client, p.amount = c, func() float64 { return p.GPU.Amount() }
		return p
	}, limpet.ClassOptions{MaxKeys: 10, Saves: limpet.OnLeave})
	class.SetAmount(readAmount)
	limpet.NewMethod(class, "run", (*sizedProbe).run)
	limpet.NewMethod(class, "retried", (*sizedProbe).run, limpet.WithRetries(1))
	return class
}

func readAmount(_ limpet.Context, key string) (float64, error) {
	text, err := os.ReadFile(fileOf(key, "amount"))
	if err := errors.Join(err, mark(key, "asked")); err != nil {
		return 0, fmt.Errorf("no size: %w", err)
	}
	return strconv.ParseFloat(string(text), 64)
}
