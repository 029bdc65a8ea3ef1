package main

import (
	"strings"
	"testing"
)

// The comparison with the SDKs runs only in a slice, so this test notices earlier that it can't read openapi.yaml.
func TestLimpetsOwnContractIsReadable(t *testing.T) {
	c, err := readLimpet("../../../api")
	if err != nil {
		t.Fatal(err)
	}
	if c.Routes["GET /api/v1/calls/{run}"].Answer == nil {
		t.Error("the contract lacks the answer of GET /api/v1/calls/{run}")
	}
	for name := range c.Routes {
		if strings.Contains(name, "/api/v1/port/") {
			t.Errorf("the contract has the route %q, although the path of ports lists no operations", name)
		}
	}
}
