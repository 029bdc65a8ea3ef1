Rails.application.routes.draw do
  resources :notes
  resource :session
  root "notes#new"
end
