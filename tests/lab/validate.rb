# Run `vagrant validate` for each named environment on stdin, and print each exit status and stderr as JSON.
# Loading Vagrant takes most of the time, so it is loaded once and each case runs in a forked child.
require "json"

# Only a distribution's Vagrant is a gem of this Ruby. HashiCorp's package brings its own Ruby.
if Gem::Specification.find_all_by_name("vagrant", ">= 0.a").any?
  vagrant = Gem.activate_bin_path("vagrant", "vagrant", ">= 0.a")
  require "vagrant"
  Vagrant::Environment.new(vagrantfile_name: "") # loads the plugins
  GC.disable # a child lives for a second
end

answers = JSON.parse($stdin.read).to_h do |name, environment|
  reader, writer = IO.pipe
  child = fork do
    reader.close
    $stdout.reopen(File::NULL)
    $stderr.reopen(writer)
    ENV.update(environment)
    exec("vagrant", "validate") unless vagrant
    ARGV.replace(["validate"])
    load vagrant
  end
  writer.close
  words = reader.read
  Process.wait(child)
  [name, [$?.exitstatus, words]]
end
puts JSON.generate(answers)
