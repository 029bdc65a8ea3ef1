class SessionsController < ApplicationController
  skip_before_action :require_login

  def new
    render layout: true, inline: <<~ERB
      <%= form_with url: session_path do |form| %>
        <%= form.text_field :username %> <%= form.password_field :password %> <%= form.submit "Log in" %>
      <% end %>
    ERB
  end

  def create
    session[:user] = params[:username]
    redirect_to root_url
  end

  def destroy
    reset_session
    redirect_to root_url
  end
end
