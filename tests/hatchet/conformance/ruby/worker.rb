# frozen_string_literal: true

# Executes the workflows of promises.rb and of the examples. It has more slots than there are parallel runs, so that
# runs don't have to use another worker because of missing slots.

require_relative "promises"

workflows = [*Promises.declare.values, STICKY_WORKFLOW, STICKY_CHILD_WORKFLOW]
HATCHET.worker(ARGV.fetch(0), slots: 60, workflows: workflows).start
