Rails.application.config.hosts << ".example-ports.com" # only the public address needs this
