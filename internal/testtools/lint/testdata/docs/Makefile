build: ## x
	go build
test lint: build
.PHONY: vanish
