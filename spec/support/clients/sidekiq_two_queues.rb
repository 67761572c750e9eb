# Debian's ruby-sidekiq against the server at HOST PORT: a worker process that waits for two queues of different groups.
# The worker loads this file, too.
require "rbconfig"
require "sidekiq"

class DoubleJob
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.rpush("doubled", 2 * number) }
  end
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
  redis = Redis.new
  DoubleJob.set(queue: "default").perform_async(0)
  DoubleJob.set(queue: "urgent").perform_async(1)
  worker = spawn(RbConfig.ruby, "-rsidekiq/cli", "-e", "Sidekiq::CLI.instance.tap(&:parse).run", "--", "-r",
                 File.expand_path(__FILE__), "-c", "1", "-q", "urgent", "-q", "default", out: :err)
  begin
    %w[default urgent].each.with_index(2) do |queue, number|
      till { redis.llen("doubled") == number }
      till { redis.client(:list).any? { |client| client["cmd"] == "brpop" && client["flags"].include?("b") } }
      DoubleJob.set(queue: queue).perform_async(number)
    end
    till { redis.llen("doubled") == 4 }
  ensure
    Process.kill("TERM", worker)
    Process.wait(worker)
  end
  raise "the worker has failed" unless $?.success?

  doubled = redis.lrange("doubled", 0, -1)
  raise "wrong results or order: #{doubled}" unless doubled == %w[2 0 4 6]

  puts "ok"
end
