package notes;

import java.security.Principal;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.stereotype.Controller;
import org.springframework.ui.Model;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.multipart.MultipartFile;
import org.springframework.web.servlet.mvc.support.RedirectAttributes;

/** Spring Security adds the login page and the tokens of the forms. */
@SpringBootApplication
@Controller
public class Notes {
  @GetMapping("/")
  String home(Principal user, Model model) {
    model.addAttribute("user", user.getName());
    return "home";
  }

  @PostMapping("/")
  String save(@RequestParam String text, @RequestParam MultipartFile file, RedirectAttributes flash) {
    flash.addFlashAttribute("saved", text + ": " + file.getSize() + " bytes");
    return "redirect:/";
  }

  public static void main(String[] arguments) {
    SpringApplication.run(Notes.class, arguments);
  }
}
