# frozen_string_literal: true

# Makes Ruby's generators depend only on the system's randomness, which the tracer answers. Ruby and
# OpenSSL also mix memory addresses into their seeds, and those differ between instances.
module QuorateAgreed
  # Replaces Random.new_seed.
  module Seeds
    def new_seed
      urandom(16).unpack1("H*").to_i(16)
    end
  end

  # Gives Random.new such a seed.
  module Generator
    def initialize(seed = Random.new_seed)
      super(seed)
    end
  end

  # Replaces OpenSSL::Random.random_bytes, from which ciphers take their keys and IVs.
  module Bytes
    def random_bytes(length)
      Random.urandom(length)
    end
  end

  Random.singleton_class.prepend(Seeds)
  Random.prepend(Generator)
  Random.srand(Random.new_seed)

  # Loading OpenSSL here would fix its version before Bundler can choose one.
  name_of = Module.instance_method(:name)
  TracePoint.trace(:end) do |point|
    next unless name_of.bind(point.self).call == "OpenSSL::Cipher" && defined?(OpenSSL::Random)

    OpenSSL::Random.singleton_class.prepend(Bytes)
    point.disable
  end
end
