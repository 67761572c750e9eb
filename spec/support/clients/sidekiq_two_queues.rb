# Debian's ruby-sidekiq against the server at HOST PORT: a worker process that waits for two queues of different groups.
# The worker loads this file, too.
require "rbconfig"
require "sidekiq"

class DoubleJob
  include Sidekiq::Worker

  def perform(number)
    call("RPUSH", "doubled", 2 * number)
  end
end

# Sidekiq 6 and 7 use different client libraries, which both have `call`.
def call(*command)
  Sidekiq.redis { |redis| redis.call(*command) }
end

def till
  deadline = Time.now + 90
  until yield
    raise "waited in vain" if Time.now > deadline

    sleep 0.02
  end
end

unless Sidekiq.server?
  ENV["REDIS_URL"] = "redis://#{ARGV[0]}:#{ARGV[1]}"
  Sidekiq.logger.level = Logger::WARN # it logs to standard output
  DoubleJob.set(queue: "default").perform_async(0)
  DoubleJob.set(queue: "urgent").perform_async(1)
  worker = spawn(RbConfig.ruby, "-rsidekiq/cli", "-e", "Sidekiq::CLI.instance.tap(&:parse).run", "--", "-r",
                 File.expand_path(__FILE__), "-c", "1", "-q", "urgent", "-q", "default", out: :err)
  begin
    %w[default urgent].each.with_index(2) do |queue, number|
      till { call("LLEN", "doubled") == number }
      till { call("CLIENT", "LIST").match?(/ flags=\S*b.* cmd=brpop /) }
      DoubleJob.set(queue: queue).perform_async(number)
    end
    till { call("LLEN", "doubled") == 4 }
  ensure
    Process.kill("TERM", worker)
    Process.wait(worker)
  end
  raise "the worker has failed" unless $?.success?

  doubled = call("LRANGE", "doubled", 0, -1)
  raise "wrong results or order: #{doubled}" unless doubled == %w[2 0 4 6]

  puts "ok"
end
