class ApplicationController < ActionController::Base
  before_action :require_login

  private

  def require_login
    @edition = "Edition one"
    redirect_to new_session_url unless session[:user]
  end
end
