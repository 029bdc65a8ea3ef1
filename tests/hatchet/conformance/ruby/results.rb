# frozen_string_literal: true

# Counts how often each promise was kept or broken, and prints the rows.
class Results
  PROMISES = %w[
    snippet soft-same-worker hard-same-worker parallel-tasks-on-same-worker child-on-parents-worker
    child-refused-without-strategy child-refused-not-registered retries-stay-on-worker
    worker-id-equal-in-all-tasks
  ].freeze

  # If strict is true, a failed call breaks its promise, because no node is killed.
  def initialize(strict:)
    @strict = strict
    @mutex = Mutex.new
    @kept = Hash.new(0)
    @broken, @missed, @ids, @notes = Array.new(4) { Hash.new { |all, key| all[key] = [] } }
    @untestable = {}
    @tasks = @overlaps = 0
  end

  def check(promise, kept, text)
    @mutex.synchronize { kept ? @kept[promise] += 1 : @broken[promise] << text }
  end

  # Records a failed run, which doesn't show on which worker it was.
  def failed(promise, error)
    text = "#{error.class}: #{error.message}".sub(/debug_error_string:.*/m, "")
    @mutex.synchronize { (@strict ? @broken : @missed)[promise] << text }
  end

  # Records why a promise can't be tested with this SDK.
  def untestable(promise, why)
    @mutex.synchronize { @untestable[promise] = why }
  end

  def note(promise, text)
    @mutex.synchronize { @notes[promise] |= [text] }
  end

  def overlap
    @mutex.synchronize { @overlaps += 1 }
  end

  def seen(*places)
    @mutex.synchronize do
      places.each do |place|
        @tasks += 1
        @ids[place["process"]] |= [place["worker"]]
      end
    end
  end

  def print(out, mode)
    check_ids
    PROMISES.each do |promise|
      verdict, parts = verdict_of(promise)
      note = [*parts, *misses(promise), *@notes[promise]].join("; ").split.join(" ")
      out.puts ["ROW", "ruby", mode, promise, verdict, note[0, 600]].join("\t")
    end
  end

  private

  # Checks that each worker process has exactly one id, which no other process has.
  def check_ids
    promise = "worker-id-equal-in-all-tasks"
    @ids.each do |process, ids|
      check(promise, ids.length == 1 && !ids.first.to_s.empty?, "process #{process} gave its tasks the ids #{ids}")
    end
    all = @ids.values.flatten
    check(promise, false, "processes share ids: #{all}") if all.uniq.length < all.length
    note(promise, "#{@tasks} tasks in #{@ids.length} worker processes")
    note("parallel-tasks-on-same-worker", "#{@overlaps} pairs were seen at the same time")
  end

  def verdict_of(promise)
    return ["n/a", [@untestable[promise]]] if @untestable[promise]

    broken = @broken[promise]
    observed = "#{@kept[promise] + broken.length} observed"
    return ["broken", [observed, "#{broken.length} broken, the first: #{broken.first}"]] if broken.any?
    return ["n/a", ["nothing was observed"]] if @kept[promise].zero?
    return ["n/a", [observed, "all runs went to one worker: nothing was shown"]] if @ids.length < 2

    ["kept", [observed]]
  end

  def misses(promise)
    missed = @missed[promise]
    missed.empty? ? [] : ["#{missed.length} runs failed, the first: #{missed.first}"]
  end
end
