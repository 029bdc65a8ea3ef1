# The targets that the README or the manual of a release named, and that are gone. `make help` doesn't list them.

# $(call renamed,TARGET,SUCCESSOR): users built or installed something with this target, so it runs its successor.
define renamed
.PHONY: $(1)
$(1):
	echo 'make $(1) is now called make $(2)' >&2
	$$(MAKE) $(2)
endef

# $(call replaced,TARGET,ADVICE): the target fails, because its variables and flags may differ from its successor's.
define replaced
.PHONY: $(1)
$(1):
	echo 'make $(1) is gone: $(2)' >&2
	exit 2
endef

$(eval $(call renamed,npm,packages ARGS=npm))
$(eval $(call renamed,release,packages))
$(eval $(call renamed,typescript-library,deps NAME=typescript))
$(eval $(call renamed,wheel,packages ARGS=wheel))

$(eval $(call replaced,bench,use make measure NAME=workloads))
$(eval $(call replaced,chat-trial,use make trial NAME=chat))
$(eval $(call replaced,conversation-test,use make suite NAME=conversation))
$(eval $(call replaced,deploy-test,use make suite NAME=deploy))
$(eval $(call replaced,drill,use make trial NAME=restore))
$(eval $(call replaced,example-test,use make suite NAME=examples))
$(eval $(call replaced,fuzz,use make trial NAME=fuzz))
$(eval $(call replaced,lab,use make trial NAME=lab))
$(eval $(call replaced,lab-bugs,use make trial NAME=lab-bugs))
$(eval $(call replaced,liveness,use make measure NAME=liveness))
$(eval $(call replaced,model,use make trial NAME=model))
$(eval $(call replaced,mutate,to test the tests with deliberate bugs use make bugs))
$(eval $(call replaced,reload-speed,use make measure NAME=reload))
$(eval $(call replaced,sdk-speed,use make measure NAME=sdks))
$(eval $(call replaced,soak,use make trial NAME=soak))
$(eval $(call replaced,speed,use make measure NAME=release))
$(eval $(call replaced,stored-speed,use make measure NAME=stored))
$(eval $(call replaced,watch-speed,use make measure NAME=watchers))
