# The provisioner `kubeboot`, which copies a lab's share to a VM over SSH, and records how to log in.
# A synced folder would need rsync, NFS or guest additions in the box, and a closed lab cannot install them.
require "digest"

module Kubeboot
  SHARE = "/var/lib/kubeboot-lab".freeze

  class Config < Vagrant.plugin("2", :config)
    attr_accessor :directory, :address
  end

  class Provisioner < Vagrant.plugin("2", :provisioner)
    LOGINS = Mutex.new # libvirt's machines are provisioned in parallel.

    def provision
      record_login
      files.each { |name, source| upload(name, source) if File.exist?(source) }
      machine.communicate.sudo("#{SHARE}/provision") { |_, text| machine.ui.detail(text.strip) unless text.strip.empty? }
    end

    private

    def files
      share = File.join(config.directory, "share")
      %w[bin/kubeboot launcher bundle.tar].to_h { |name| [name, File.join(share, name)] }.merge(
        "cluster.yaml" => File.join(share, "#{machine.name}.yaml"), "provision" => File.join(__dir__, "provision")
      )
    end

    # The checksum is stored beside the file, because an emulated machine would need a minute to compute it.
    def upload(name, source)
      target, sum = "#{SHARE}/#{name}", Digest::SHA256.file(source).hexdigest
      return if machine.communicate.test("test -e #{target} && grep -qx #{sum} #{target}.sha256")

      machine.ui.detail("Uploading #{name}")
      partial = "/var/tmp/kubeboot-upload"
      machine.communicate.upload(source, partial)
      machine.communicate.sudo(<<~SCRIPT.tr("\n", " "))
        install -d -m 755 #{File.dirname(target)} && chown root: #{partial} && chmod 755 #{partial} &&
        mv #{partial} #{target} && sync #{target} && echo #{sum} >#{target}.sha256
      SCRIPT
    end

    # Unlike Vagrant's own address for SSH, the cluster's address stays the same after a restart.
    def record_login
      login = machine.ssh_info
      options = [
        "HostName #{config.address}", "User #{login[:username]}", "Port 22",
        *login[:private_key_path].map { |key| "IdentityFile \"#{key}\"" }, "IdentitiesOnly yes",
        "UserKnownHostsFile /dev/null", "StrictHostKeyChecking no", "LogLevel FATAL"
      ]
      heading, path = "Host #{machine.name}\n", File.join(config.directory, "ssh-config")
      LOGINS.synchronize do
        others = File.exist?(path) ? File.read(path).split(/^(?=Host )/).reject { |each| each.start_with?(heading) } : []
        File.write("#{path}.partial", [*others, heading, *options.map { |option| "  #{option}\n" }].join)
        File.rename("#{path}.partial", path)
      end
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "kubeboot"
    config(:kubeboot, :provisioner) { Config }
    provisioner(:kubeboot) { Provisioner }
  end
end
